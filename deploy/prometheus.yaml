# An example Prometheus configuration for one cluster: prometheus --config.file=prometheus.yaml
rule_files: [alerts.yaml]

scrape_configs:
  - job_name: kvorum # one job per cluster: kvorum-test, kvorum-shop, ...
    scrape_interval: 5s
    static_configs:
      - targets: ["127.0.0.1:7301", "127.0.0.1:7302", "127.0.0.1:7303"] # every node's web port

  # For `clerk metrics --port 9479`. It is no cluster, so its name must not start with "kvorum".
  # - job_name: jobs
  #   static_configs:
  #     - targets: ["127.0.0.1:9479"]
