# prometheus.yml for nodes with TLS and authentication. The certificate's user needs `describe` on the cluster.

global:
  scrape_interval: 5s
  evaluation_interval: 15s

rule_files: [alerts.yml]

scrape_configs:
  # One job per cluster, with a name that starts with `imprint`.
  - job_name: imprint
    file_sd_configs:
      - files: [targets.yml]
    scheme: https
    tls_config:
      ca_file: /tls/ca.crt
      cert_file: /tls/prometheus.crt
      key_file: /tls/prometheus.key
