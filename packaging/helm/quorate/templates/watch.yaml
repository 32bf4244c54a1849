{{- $this := dict "top" . "component" "watch" }}
{{- if include "quorate.enabled" $this }}
{{- if .Values.alerts.enabled }}
  {{- fail "alerts.enabled cannot be combined with watch.enabled, because the rules would page for missing replicas; to monitor the watcher, set heartbeat_url_file in watch.config" }}
{{- end }}
{{- if .Values.dashboards.enabled }}
  {{- fail "dashboards.enabled cannot be combined with watch.enabled, because the dashboards show only replicas; the watcher serves its own page" }}
{{- end }}
{{- if .Release.IsUpgrade }}
  {{- range list "replica" "relay" "agent" }}
    {{- if lookup "apps/v1" "StatefulSet" $.Release.Namespace (printf "%s-%s" $.Release.Name .) }}
      {{- fail (printf "watch.enabled would remove this release's %s; install the watcher as another release" .) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- $args := list "watch"
  "--config=/etc/quorate/config/watch.toml"
  "--state-dir=/var/lib/quorate/watch"
  "--http=0.0.0.0:7400" }}
{{- $config := dict "watch.toml" .Values.watch.config }}
{{- $readsCluster := regexMatch `(?m)^\s*type\s*=\s*["'](kubernetes|argo)["']` .Values.watch.config }}
{{- include "quorate.statefulset" (merge (dict "token" $readsCluster "args" $args "ports" (dict "http" 7400) "config" $config) $this) }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "quorate.metadata" $this | nindent 2 }}
data:
  {{- toYaml $config | nindent 2 }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "quorate.metadata" $this | nindent 2 }}
spec:
  selector:
    {{- include "quorate.selector" $this | nindent 4 }}
  ports:
    - {name: http, port: 7400, targetPort: http, appProtocol: https}
{{- end }}
