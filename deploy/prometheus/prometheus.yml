global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: shoal
    # The leader reports on other nodes. Its labels for them have to outrank those of the target.
    honor_labels: true
    # List every manager. Prometheus merges their equal answers.
    http_sd_configs:
      - url: http://127.0.0.1:9323/discovery
        refresh_interval: 15s
