# Alerts for Prometheus; docs/monitoring.md says more about them. Each job is a cluster. If yours is not called
# confman, change up{job="confman"}.
groups:
  - name: confman
    rules:
      - alert: ConfmanNoLeader
        expr: max by (job) (confman_role{role="leader"}) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} has no leader: no write is taken."
          description: "A majority of the nodes must run and reach each other. Their logs and /health/ready say what each waits for."
      - alert: ConfmanNodeDown
        expr: up{job="confman"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} does not answer."
          description: "The last line of its log says why it ended. The cluster goes on while a majority runs."
      - alert: ConfmanNotReady
        expr: confman_ready == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is not ready: it answers no plain reads."
          description: "/health/ready says the reason."
      - alert: ConfmanStale
        expr: confman_staleness_seconds > 3
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Plain reads of {{ $labels.instance }} are up to {{ $value }} s old."
          description: "Usual is about 1. From Cluster.MaxStaleness on, 5 s unless configured, they are refused. It does not reach the leader, or does not keep up."
      - alert: ConfmanFollowerBehind
        expr: max by (job, peer) (confman_follower_lag_entries) > 5000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.peer }} is {{ $value }} entries behind its leader."
          description: "It is down, its disk is slow or full, or it is being sent a snapshot again and again."
      - alert: ConfmanLeaderChanges
        expr: increase(confman_leader_changes_total[15m]) > 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has seen the leader change {{ $value }} times in 15 minutes."
          description: "The network loses packets, or a machine or a disk stalls for longer than Cluster.LowerElectionTimeout."
      - alert: ConfmanUnknownOutcomes
        expr: increase(confman_unknown_outcomes_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has answered writes with an unknown outcome."
          description: "Their clients have to settle them, by the correlation id in the trail."
      - alert: ConfmanErrors
        expr: >-
          sum by (job) (rate(confman_requests_total{status=~"5..", route!="/health/ready"}[5m]))
          / sum by (job) (rate(confman_requests_total{route!="/health/ready"}[5m])) > 0.01
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests to {{ $labels.job }} fail."
          description: "confman_requests_total has route and status, the nodes' logs have each one."
      - alert: ConfmanRefusals
        expr: sum by (job) (rate(confman_requests_total{status=~"401|403|429"}[5m])) > 5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} refuses {{ $value }} requests a second."
          description: "Somebody tries keys, or a program has a wrong one. The logs name the address."
      - alert: ConfmanSlowWrites
        expr: histogram_quantile(0.99, sum by (job, le) (rate(confman_commit_seconds_bucket[5m]))) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The slowest hundredth of the writes of {{ $labels.job }} takes {{ $value }} s to be committed."
          description: "From Cluster.RequestTimeout on, 5 s unless configured, their outcome is unknown."
      - alert: ConfmanSlowDisk
        expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(confman_log_append_seconds_bucket[5m]))) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "An append with its fsync takes {{ $value }} s on {{ $labels.instance }}."
          description: "Every write waits for the disks of a majority. One that hangs for 10 s ends the node."
      - alert: ConfmanDiskNearlyFull
        expr: confman_disk_free_bytes < 2 * confman_disk_needed_bytes
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} has {{ $value | humanize1024 }}B left."
          description: "With half of that a leader there takes deletes only."
      - alert: ConfmanDiskFull
        expr: confman_disk_free_bytes < confman_disk_needed_bytes
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} is full: where it leads, writes are refused."
          description: "Free some space or raise the volume. Writes come back by themselves."
      - alert: ConfmanCertificateExpires
        expr: confman_certificate_expiry_seconds - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}."
          description: "Clients refuse it from then on. The node takes a new one from the files of Tls.Cert and Tls.Key without a restart."
      - alert: ConfmanSnapshotsFail
        expr: increase(confman_snapshot_failures_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} could not take a snapshot."
          description: "Its log grows until it can. Is the disk full? The log has the error."
      - alert: ConfmanManyStreams
        expr: confman_streams + confman_waits > 10000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} holds {{ $value }} streams and long polls open."
          description: "From Limits.MaxStreams or three quarters of MaxConnections on, 12288 unless configured, further ones are refused."
      - alert: ConfmanVersionsDiffer
        expr: count by (job) (count by (job, version) (confman_build_info)) > 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The nodes of {{ $labels.job }} run different versions for an hour."
          description: "An upgrade is not finished."
