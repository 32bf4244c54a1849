# The data sources of quorate's dashboards. Grafana fills in the variables from its environment.
# For another cluster, add a Postgres data source with another name and uid.
apiVersion: 1
datasources:
  - name: quorate metrics
    uid: quorate-metrics
    type: prometheus
    access: proxy
    url: $QUORATE_PROMETHEUS_URL
  - name: quorate
    uid: quorate-database
    type: postgres
    url: $QUORATE_POSTGRES_ADDRESS
    user: grafana
    jsonData:
      database: $QUORATE_POSTGRES_DATABASE
      sslmode: $QUORATE_POSTGRES_SSLMODE
      tlsConfigurationMethod: file-path
      sslRootCertFile: $QUORATE_POSTGRES_CA_FILE
      postgresVersion: 1400
    secureJsonData:
      password: $QUORATE_POSTGRES_PASSWORD
