global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: umbel
    static_configs:
      - targets: ["umbel-1:9464", "umbel-2:9464", "umbel-3:9464"]
