global: { scrape_interval: 15s }
rule_files: [/etc/prometheus/alerts.yaml]
scrape_configs:
  - job_name: quorate
    authorization: { credentials_file: /etc/quorate/status.token }
    static_configs:
      - targets: ["db1:7400", "db2:7400", "db3:7400"]
