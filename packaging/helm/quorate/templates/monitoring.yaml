{{- $monitor := .Values.serviceMonitor }}
{{- /* The alert rules count the targets of the job `quorate` as replicas. */}}
{{- range $component, $job := dict "replica" "quorate" "relay" "quorate-relay" "agent" "quorate-agent" "watch" "quorate-watch" }}
{{- if and $monitor.enabled (include "quorate.enabled" (dict "top" $ "component" $component)) }}
{{- $this := dict "top" $ "component" $component "labels" $monitor.labels }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  {{- include "quorate.metadata" $this | nindent 2 }}
spec:
  selector:
    matchLabels:
      {{- include "quorate.selector" $this | nindent 6 }}
  endpoints:
    - port: http
      path: /metrics
      scheme: https
      interval: {{ $monitor.interval }}
      authorization:
        credentials: {name: {{ quote $monitor.tokenSecret }}, key: prometheus.token}
      tlsConfig:
        serverName: {{ $.Release.Name }}-{{ $component }}.{{ $.Release.Namespace }}.svc
        ca:
          secret: {name: {{ quote $.Values.http.tlsSecret }}, key: ca.crt}
      relabelings:
        - {action: replace, targetLabel: job, replacement: {{ $job }}}
        # A pod keeps its name when it restarts, but not its address.
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
{{- end }}
{{- end }}
{{- if .Values.alerts.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- include "quorate.metadata" (dict "top" . "component" "alerts" "labels" .Values.alerts.labels) | nindent 2 }}
spec:
  {{- .Files.Get "files/alerts.yml" | nindent 2 }}
{{- end }}
{{- if .Values.dashboards.enabled }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "quorate.metadata" (dict "top" . "component" "dashboards" "labels" .Values.dashboards.labels) | nindent 2 }}
data:
  {{- range $path, $_ := .Files.Glob "files/*.json" }}
  quorate-{{ base $path }}: {{ $.Files.Get $path | toJson }}
  {{- end }}
{{- end }}
