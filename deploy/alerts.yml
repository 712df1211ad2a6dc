# Prometheus alerting rules; see docs/reference/monitoring.md. Each job is one cluster. If your job
# is not named "confman", change up{job="confman"}.
groups:
  - name: confman
    rules:
      - alert: ConfmanNoLeader
        expr: max by (job) (confman_role{role="leader"}) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} has no leader and cannot accept writes."
          description: "A quorum of nodes must be running and able to reach each other. Run confman status and check the logs."
      - alert: ConfmanTwoLeaders
        expr: sum by (job) (confman_role{role="leader"}) > 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} nodes of {{ $labels.job }} are leaders, so clients may write to different clusters."
          description: "An old cluster may have returned after a restore. Run confman status against each leader, and back up both before you stop one."
      - alert: ConfmanNodeDown
        expr: up{job="confman"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is down."
          description: "If it exited, its last log line gives the cause. The cluster stays available while it has a quorum."
      - alert: ConfmanNotReady
        expr: confman_ready == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is not ready and rejects default reads."
          description: "See the reason at /health/ready."
      - alert: ConfmanStale
        expr: confman_staleness_seconds > 3
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Reads from {{ $labels.instance }} are up to {{ $value }} s stale."
          description: "The node cannot reach the leader or is falling behind. About 1 s is normal; reads fail beyond Cluster.MaxStaleness (default 5 s)."
      - alert: ConfmanFollowerBehind
        expr: max by (job, peer) (confman_follower_lag_entries) > 5000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.peer }} is {{ $value }} entries behind the leader."
          description: "It is down, its disk is slow or full, or it keeps receiving snapshots."
      - alert: ConfmanLeaderChanges
        expr: round(increase(confman_leader_changes_total[15m])) > 5
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} saw {{ $value }} leader changes in 15 minutes."
          description: "The network is dropping packets, or a machine or disk stalls for longer than Cluster.LowerElectionTimeout."
      - alert: ConfmanUnknownOutcomes
        expr: increase(confman_unknown_outcomes_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} reported writes with an unknown outcome."
          description: "Clients must look up their correlation IDs in the audit log to see whether the writes were applied."
      - alert: ConfmanErrors
        expr: >-
          sum by (job) (rate(confman_requests_total{status=~"5..", route!="/health/ready"}[5m]))
          / sum by (job) (rate(confman_requests_total{route!="/health/ready"}[5m])) > 0.01
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of requests to {{ $labels.job }} are failing."
          description: "See confman_requests_total for routes and statuses, and the node logs for individual requests."
      - alert: ConfmanRefusals
        expr: sum by (job) (rate(confman_requests_total{status=~"401|403|429"}[5m])) > 5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} is rejecting {{ $value }} requests per second."
          description: "A client is misconfigured or is guessing API keys. The logs show its address."
      - alert: ConfmanSlowWrites
        expr: histogram_quantile(0.99, sum by (job, le) (rate(confman_commit_seconds_bucket[5m]))) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The p99 commit latency of {{ $labels.job }} is {{ $value }} s."
          description: "Writes that exceed Cluster.RequestTimeout (default 5 s) have an unknown outcome."
      - alert: ConfmanSlowDisk
        expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(confman_log_append_seconds_bucket[5m]))) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The p99 latency of log appends, including fsync, is {{ $value }} s on {{ $labels.instance }}."
          description: "Every write waits for the disks of a quorum. A node exits if its disk hangs for 10 s."
      - alert: ConfmanDiskNearlyFull
        expr: confman_disk_free_bytes < 2 * confman_disk_needed_bytes
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanize1024 }}B of disk space left."
          description: "Below confman_disk_needed_bytes, it accepts only deletes as leader."
      - alert: ConfmanDiskFull
        expr: confman_disk_free_bytes < confman_disk_needed_bytes
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is out of disk space and rejects writes as leader."
          description: "Grow the volume, and writes resume automatically. Or remove large keys with confman rm and confman redact, then restart each node."
      - alert: ConfmanCertificateExpires
        expr: confman_certificate_expiry_seconds - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}."
          description: "Clients will reject it once it expires. Replace the Tls.Cert and Tls.Key files; no restart is needed."
      - alert: ConfmanBackupIsOld
        # The time is NaN without a backup. A node that has just started needs a while for its next one.
        expr: (confman_backup_time_seconds unless time() - confman_backup_time_seconds < 26 * 3600) and confman_revision > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has no daily backup from the last 26 hours."
          description: "confman status gives the reason."
      - alert: ConfmanIssuerUnreadable
        expr: confman_issuer_up == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot read the public keys of issuer {{ $labels.issuer }}."
          description: "Logins and tokens fail unless their signing key is cached. The node's log gives the cause, such as an outage or an untrusted CA."
      - alert: ConfmanApiKeyExpires
        expr: min by (job) (confman_api_key_expiry_seconds) - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "An API key of {{ $labels.job }} expires in {{ $value | humanizeDuration }}."
          description: "Find it with confman key. Extend it with confman key set NAME -expires 90d, or remove it."
      - alert: ConfmanValueExpires
        expr: max by (job) (confman_expiring_values) > 0
        labels: {severity: warning}
        annotations:
          summary: "Secrets or certificates in {{ $labels.job }} that expire soon, or have expired: {{ $value }}."
          description: "Find them with confman secrets. Renew them, or repair the job that should have."
      - alert: ConfmanExpiredApiKeyInUse
        expr: sum by (job) (increase(confman_expired_api_key_requests_total[10m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} is refusing a client whose API key or JWT has expired."
          description: "The client gets no changes, and cannot start again. Find its principal in the logs. Renew its JWT, or extend its API key with confman key set NAME -expires 90d."
      - alert: ConfmanClockSkew
        expr: max by (job, peer) (abs(confman_clock_skew_seconds)) > 60
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The clock of {{ $labels.peer }} is {{ $value | humanizeDuration }} from the median of {{ $labels.job }}."
          description: "It expires credentials at the wrong time, and as leader it may misdate changes. Check NTP on its machine."
      - alert: ConfmanLogLinesDropped
        expr: increase(confman_dropped_log_lines_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is dropping log lines."
          description: "The reader of its standard error has stalled or exited, or the log's disk is full. With Audit.LogReads, the record of reads has a gap."
      - alert: ConfmanRolloutStopped
        expr: sum by (job) (max by (job, state) (confman_rollouts{state!="down"})) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} rollouts of {{ $labels.job }} are paused or have failed."
          description: "The stored settings have not reached every instance. confman status names the change and the reason."
      - alert: ConfmanServiceDown
        expr: max by (job) (confman_rollouts{state="down"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} services that use {{ $labels.job }} are down."
          description: "Their instances keep crashing, or none passes its probe. confman status names them."
      - alert: ConfmanInstancesFail
        expr: sum by (job) (confman_failed_programs) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} instances without -rolling report a failure to {{ $labels.job }}."
          description: "The next restart may start them with bad settings. Find them in the web UI, or with confman programs NAMESPACE."
      - alert: ConfmanSnapshotsFail
        expr: increase(confman_snapshot_failures_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} failed to take a snapshot."
          description: "Its Raft log grows until a snapshot succeeds. Check the disk space and the node's log."
      - alert: ConfmanManyStreams
        expr: confman_streams + confman_waits > 10000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} open streams and long polls."
          description: "New ones are rejected at Limits.MaxStreams or three quarters of MaxConnections (12288 by default)."
      - alert: ConfmanVersionsDiffer
        expr: count by (job) (count by (job, version) (confman_build_info)) > 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The nodes of {{ $labels.job }} have run different versions for an hour."
          description: "Finish the rolling upgrade."
