apiVersion: 1
providers:
  - name: Imprint
    type: file
    options:
      path: /etc/grafana/provisioning/dashboards
