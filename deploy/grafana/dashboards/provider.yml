apiVersion: 1
providers:
  - name: natsfleet
    type: file
    options: {path: /etc/grafana/provisioning/dashboards}
