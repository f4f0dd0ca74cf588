# Provisions every dashboard in this directory from its source file.
apiVersion: 1
providers:
  - name: flotilla
    type: file
    allowUiUpdates: true
    options: { path: /var/lib/grafana/dashboards }
