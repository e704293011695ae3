rule_files: [alerts.yaml]

scrape_configs:
  - job_name: kvorum
    scrape_interval: 5s
    static_configs:
      - targets: ["node1:7301", "node2:7302", "node3:7303"]
