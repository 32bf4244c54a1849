# Loads cluster.json and decisions.json from the directory below.
apiVersion: 1
providers:
  - name: quorate
    type: file
    options:
      path: /var/lib/grafana/dashboards/quorate
