# Unit tests for deploy/alerts.yml, run by "promtool test rules".
rule_files:
  - alerts.yml

tests:
  # A 503 from /health/ready is not a failed request.
  - interval: 1m
    input_series:
      - series: 'confman_requests_total{job="confman", instance="node1", route="/health/ready", status="503"}'
        values: 0+60x30
      - series: 'confman_requests_total{job="confman", instance="node1", route="/api/v1/config/{ns}", status="200"}'
        values: 0+60x30
    alert_rule_test:
      - {alertname: ConfmanErrors, eval_time: 20m}

  - interval: 1m
    input_series:
      - series: 'confman_requests_total{job="confman", instance="node1", route="/api/v1/config/{ns}", status="503"}'
        values: 0+3x30
      - series: 'confman_requests_total{job="confman", instance="node1", route="/api/v1/config/{ns}", status="200"}'
        values: 0+97x30
    alert_rule_test:
      - alertname: ConfmanErrors
        eval_time: 20m
        exp_alerts:
          - exp_labels: {job: confman, severity: warning}
            exp_annotations:
              summary: "3% of requests to confman are failing."
              description: "See confman_requests_total for routes and statuses, and the node logs for individual requests."

  # Growing from three nodes to five restarts a node twice, which resets its counter. With scrapes
  # that are not aligned with the range, increase extrapolates these five changes to more than 5.
  - interval: 14s
    input_series:
      - series: 'confman_leader_changes_total{job="confman", instance="node1"}'
        values: 7x80 1 2x10 1 2 3x60
    alert_rule_test:
      - {alertname: ConfmanLeaderChanges, eval_time: 25m}
      - {alertname: ConfmanLeaderChanges, eval_time: 30m}

  # Ten changes are a fault.
  - interval: 1m
    input_series:
      - series: 'confman_leader_changes_total{job="confman", instance="node1"}'
        values: 1x20 2+1x9 11x10
    promql_expr_test:
      - expr: count(ALERTS{alertname="ConfmanLeaderChanges", alertstate="firing"})
        eval_time: 31m
        exp_samples:
          - {labels: "{}", value: 1}

  # Nodes share one alert. A node whose API keys never expire reports NaN.
  - interval: 1h
    input_series:
      - series: 'confman_api_key_expiry_seconds{job="confman", instance="node1"}'
        values: 1296000x72
      - series: 'confman_api_key_expiry_seconds{job="confman", instance="node2"}'
        values: 1296000x72
      - series: 'confman_api_key_expiry_seconds{job="confman", instance="node3"}'
        values: _x47 NaN NaN
      - series: 'confman_api_key_expiry_seconds{job="other", instance="node1"}'
        values: _x47 NaN NaN
    alert_rule_test:
      - {alertname: ConfmanApiKeyExpires, eval_time: 1h}
      - alertname: ConfmanApiKeyExpires
        eval_time: 48h
        exp_alerts:
          - exp_labels: {job: confman, severity: warning}
            exp_annotations:
              summary: "An API key of confman expires in 13d 0h 0m 0s."
              description: "Find it with confman key. Extend it with confman key set NAME -expires 90d, or remove it."

  # One node lags, and then the values are renewed.
  - interval: 1m
    input_series:
      - series: 'confman_expiring_values{job="confman", instance="node1"}'
        values: 0x4 2x4 0x4
      - series: 'confman_expiring_values{job="confman", instance="node2"}'
        values: 0x4 1x4 0x4
    alert_rule_test:
      - {alertname: ConfmanValueExpires, eval_time: 3m}
      - alertname: ConfmanValueExpires
        eval_time: 7m
        exp_alerts:
          - exp_labels: {job: confman, severity: warning}
            exp_annotations:
              summary: "Secrets or certificates in confman that expire soon, or have expired: 2."
              description: "Find them with confman secrets. Renew them, or repair the job that should have."
      - {alertname: ConfmanValueExpires, eval_time: 12m}

  # Time starts at 0, so this certificate has 15 days left, and 13 after two days.
  - interval: 1h
    input_series:
      - series: 'confman_certificate_expiry_seconds{job="confman", instance="node1"}'
        values: 1296000x72
    alert_rule_test:
      - {alertname: ConfmanCertificateExpires, eval_time: 1h}
      - alertname: ConfmanCertificateExpires
        eval_time: 48h
        exp_alerts:
          - exp_labels: {job: confman, instance: node1, severity: warning}
            exp_annotations:
              summary: "The certificate of node1 expires in 13d 0h 0m 0s."
              description: "Clients will reject it once it expires. Replace the Tls.Cert and Tls.Key files; no restart is needed."

  # node1 has stopped writing backups, node2 writes them, node3 has never written one, and node4 has no data.
  - interval: 5m
    input_series:
      - {series: 'confman_backup_time_seconds{job="confman", instance="node1"}', values: 0x360}
      - {series: 'confman_backup_time_seconds{job="confman", instance="node2"}', values: 0x288 86400x72}
      - {series: 'confman_backup_time_seconds{job="confman", instance="node3"}', values: NaN+0x360}
      - {series: 'confman_backup_time_seconds{job="confman", instance="node4"}', values: NaN+0x360}
      - {series: 'confman_revision{job="confman", instance="node1"}', values: 7x360}
      - {series: 'confman_revision{job="confman", instance="node2"}', values: 7x360}
      - {series: 'confman_revision{job="confman", instance="node3"}', values: 0x300 7x60}
      - {series: 'confman_revision{job="confman", instance="node4"}', values: 0x360}
    alert_rule_test:
      - {alertname: ConfmanBackupIsOld, eval_time: 25h30m}
      - alertname: ConfmanBackupIsOld
        eval_time: 28h
        exp_alerts:
          - exp_labels: {job: confman, instance: node1, severity: warning}
            exp_annotations:
              summary: "node1 has no daily backup from the last 26 hours."
              description: "confman status gives the reason."
          - exp_labels: {job: confman, instance: node3, severity: warning}
            exp_annotations:
              summary: "node3 has no daily backup from the last 26 hours."
              description: "confman status gives the reason."

  # A single crash needs nobody. An outage does, and is not a stopped rollout.
  - interval: 15s
    input_series:
      - series: 'confman_rollouts{job="confman", instance="node1", state="down"}'
        values: 0 1 0x6 1x20
    alert_rule_test:
      - {alertname: ConfmanServiceDown, eval_time: 90s}
      - {alertname: ConfmanRolloutStopped, eval_time: 5m}
      - alertname: ConfmanServiceDown
        eval_time: 5m
        exp_alerts:
          - exp_labels: {job: confman, severity: critical}
            exp_annotations:
              summary: "1 services that use confman are down."
              description: "Their instances keep crashing, or none passes its probe. confman status names them."

  # A rollout that is rolled back within seconds needs nobody. One that stays stopped does, even if a
  # crash loop keeps changing its state.
  - interval: 15s
    input_series:
      - series: 'confman_rollouts{job="confman", instance="node1", state="failed"}'
        values: 0 1 0x6 1x8 0 1 0 1x17
      - series: 'confman_rollouts{job="confman", instance="node1", state="paused"}'
        values: 0x17 1 0 1 0x17
      - series: 'confman_failed_programs{job="confman", instance="node2"}'
        values: 2x40
    alert_rule_test:
      - {alertname: ConfmanRolloutStopped, eval_time: 90s}
      - alertname: ConfmanRolloutStopped
        eval_time: 5m
        exp_alerts:
          - exp_labels: {job: confman, severity: warning}
            exp_annotations:
              summary: "1 rollouts of confman are paused or have failed."
              description: "The stored settings have not reached every instance. confman status names the change and the reason."
      - {alertname: ConfmanInstancesFail, eval_time: 2m}
      - alertname: ConfmanInstancesFail
        eval_time: 7m
        exp_alerts:
          - exp_labels: {job: confman, severity: warning}
            exp_annotations:
              summary: "2 instances without -rolling report a failure to confman."
              description: "The next restart may start them with bad settings. Find them in the web UI, or with confman programs NAMESPACE."

  # These alerts last as long as their counter rises, and a little longer.
  - interval: 1m
    input_series:
      - series: 'confman_expired_api_key_requests_total{job="confman", instance="node2"}'
        values: 0x10 1+1x20 21x20
      - series: 'confman_dropped_log_lines_total{job="confman", instance="node2"}'
        values: 0x10 1+1x20 21x20
    alert_rule_test:
      - {alertname: ConfmanExpiredApiKeyInUse, eval_time: 9m}
      - {alertname: ConfmanLogLinesDropped, eval_time: 9m}
      - alertname: ConfmanExpiredApiKeyInUse
        eval_time: 30m
        exp_alerts:
          - exp_labels: {job: confman, severity: warning}
            exp_annotations:
              summary: "confman is refusing a client whose API key or JWT has expired."
              description: "The client gets no changes, and cannot start again. Find its principal in the logs. Renew its JWT, or extend its API key with confman key set NAME -expires 90d."
      - alertname: ConfmanLogLinesDropped
        eval_time: 30m
        exp_alerts:
          - exp_labels: {job: confman, instance: node2, severity: warning}
            exp_annotations:
              summary: "node2 is dropping log lines."
              description: "The reader of its standard error has stalled or exited, or the log's disk is full. With Audit.LogReads, the record of reads has a gap."
      - {alertname: ConfmanExpiredApiKeyInUse, eval_time: 45m}
      - {alertname: ConfmanLogLinesDropped, eval_time: 45m}

  # The alert names the node whose clock is wrong, in either direction, and not the leader.
  - interval: 1m
    input_series:
      - series: 'confman_clock_skew_seconds{job="confman", instance="node1", peer="node2"}'
        values: -7200x10
      - series: 'confman_clock_skew_seconds{job="confman", instance="node1", peer="node3"}'
        values: 59x10
    alert_rule_test:
      - alertname: ConfmanClockSkew
        eval_time: 5m
        exp_alerts:
          - exp_labels: {job: confman, peer: node2, severity: warning}
            exp_annotations:
              summary: "The clock of node2 is 2h 0m 0s from the median of confman."
              description: "It expires credentials at the wrong time, and as leader it may misdate changes. Check NTP on its machine."

  # Two nodes may briefly lead during an election. Another job is another cluster.
  - interval: 15s
    input_series:
      - series: 'confman_role{job="confman", instance="node1", role="leader"}'
        values: 1x40
      - series: 'confman_role{job="confman", instance="node2", role="leader"}'
        values: 0 1 0x17 1x20
      - series: 'confman_role{job="other", instance="node1", role="leader"}'
        values: 1x40
    alert_rule_test:
      - {alertname: ConfmanTwoLeaders, eval_time: 15s}
      - {alertname: ConfmanTwoLeaders, eval_time: 4m}
      - alertname: ConfmanTwoLeaders
        eval_time: 8m
        exp_alerts:
          - exp_labels: {job: confman, severity: critical}
            exp_annotations:
              summary: "2 nodes of confman are leaders, so clients may write to different clusters."
              description: "An old cluster may have returned after a restore. Run confman status against each leader, and back up both before you stop one."
