# An example Alertmanager configuration for the alerts in alerts.yml. Merge the route and the receivers into your own configuration.
# Check it with: amtool check-config dashboards/alertmanager.yml

route:
  receiver: tickets
  routes:
    - matchers: ['alertname =~ "Quorate.*"']
      # `instance` and `target` are left out, so an alert that fires for several replicas or targets is one notification that lists them all.
      # If this Alertmanager serves several clusters, add the external label that identifies the cluster to each `group_by`.
      group_by: [alertname]
      # Replicas are scraped at different moments, so the same alert can start one evaluation later for some of them.
      group_wait: 1m
      group_interval: 5m
      routes:
        - matchers: ['severity = "page"']
          receiver: pager
          # A group is one incident for the pager. A paused DAG pages for days, and must not hide a dead scheduler.
          group_by: [alertname, policy]
          repeat_interval: 4h
          routes:
            # One outage of an engine blinds many policies.
            - matchers: ['alertname = "QuoratePolicyBlind"']
              group_by: [alertname]
        - receiver: tickets
          repeat_interval: 24h

receivers:
  - name: pager
    pagerduty_configs:
      - routing_key_file: /etc/alertmanager/pagerduty.key
        description: "{{ .GroupLabels.alertname }}: {{ (index .Alerts 0).Annotations.summary }}"
        links:
          - href: "{{ .CommonAnnotations.runbook_url }}"
            text: Runbook

  - name: tickets
    slack_configs:
      - api_url_file: /etc/alertmanager/slack.url
        send_resolved: true
        title: "{{ .GroupLabels.alertname }}: {{ .Alerts.Firing | len }} firing"
        title_link: "{{ .CommonAnnotations.runbook_url }}"
        # A group can hold an alert for each of thousands of targets, so only the first ten are listed.
        text: |-
          {{ range $index, $alert := .Alerts.Firing }}{{ if lt $index 10 }}{{ $alert.Annotations.summary }}
          {{ end }}{{ end }}
