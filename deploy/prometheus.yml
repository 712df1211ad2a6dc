# Scrapes a three-node cluster. confman.key contains an API key, with or without a trailing newline.
# Use a reader limited to a nonexistent namespace; see docs/reference/monitoring.md.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: confman # alerts.yml and dashboard.json treat each job as one cluster
    authorization:
      credentials_file: confman.key
    # With TLS, set "scheme: https" and tls_config.ca_file, and use targets that the certificate covers.
    static_configs:
      - targets: ["node1:5000", "node2:5000", "node3:5000"]
