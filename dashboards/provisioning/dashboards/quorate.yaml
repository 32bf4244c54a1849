# Loads the dashboards from the directory below.
apiVersion: 1
providers:
  - name: quorate
    type: file
    options:
      path: /var/lib/grafana/dashboards/quorate
