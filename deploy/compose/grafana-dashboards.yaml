apiVersion: 1
providers:
  - name: kvorum
    type: file
    options: {path: /etc/grafana/dashboards}
