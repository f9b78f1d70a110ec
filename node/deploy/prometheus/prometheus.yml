# Scrapes the monitoring listener of every node: set `bind` in `[monitoring]`.
# `promtool check config prometheus.yml` checks this file and the rules.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: umbel
    static_configs:
      - targets: ["10.0.0.1:9464", "10.0.0.2:9464", "10.0.0.3:9464"]
        # To scrape several clusters, add an entry for each, with its own name:
        # labels: { cluster: production }
    # With a name that resolves to all nodes:
    # dns_sd_configs: [{ names: [umbel.example.internal], type: A, port: 9464 }]
