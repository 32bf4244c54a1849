{{/* The templates in this file take a dict with `top` (the chart's context) and `component` (replica, relay, agent or watch). */}}

{{/* Returns "true" if the release has the component, or else nothing. After `--reuse-values`, `watch` may be missing. */}}
{{- define "quorate.enabled" -}}
{{- if (.top.Values.watch).enabled }}
  {{- if eq .component "watch" }}true{{ end }}
{{- else if ne .component "watch" }}
  {{- if (get .top.Values .component).enabled }}true{{ end }}
{{- end }}
{{- end }}

{{- define "quorate.selector" -}}
app.kubernetes.io/name: quorate
app.kubernetes.io/instance: {{ .top.Release.Name | quote }}
app.kubernetes.io/component: {{ .component }}
{{- end }}

{{- define "quorate.labels" -}}
{{ include "quorate.selector" . }}
app.kubernetes.io/managed-by: {{ .top.Release.Service }}
helm.sh/chart: {{ printf "quorate-%s" .top.Chart.Version | replace "+" "_" }}
{{- end }}

{{- define "quorate.metadata" -}}
name: {{ .top.Release.Name }}-{{ .component }}{{ .suffix }}
namespace: {{ .top.Release.Namespace | quote }}
labels:
  {{- include "quorate.labels" . | nindent 2 }}
  {{- with .labels }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
{{- end }}
