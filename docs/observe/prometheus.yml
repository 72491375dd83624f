global:
  scrape_interval: 5s
  evaluation_interval: 15s

rule_files: [alerts.yml]

scrape_configs:
  # One job per cluster, with a name that starts with `imprint`.
  - job_name: imprint
    file_sd_configs:
      - files: [targets.yml]
