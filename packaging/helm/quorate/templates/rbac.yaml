{{- if include "quorate.enabled" (dict "top" . "component" "agent") }}
{{- $this := dict "top" . "component" "agent" }}
{{- /* Releases in different namespaces may have the same name and the same target namespace. */}}
{{- $name := printf "%s:%s-agent" .Release.Namespace .Release.Name }}
{{- $switches := dict "cronjob" "batch" "cronworkflow" "argoproj.io" }}
{{- $namespaces := dict }}
{{- range .Values.agent.rbac }}
  {{- $_ := set $namespaces .namespace (append (get $namespaces .namespace | default list) .) }}
{{- end }}
{{- range $namespace, $grants := $namespaces }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ quote $name }}
  namespace: {{ quote $namespace }}
  labels:
    {{- include "quorate.labels" $this | nindent 4 }}
rules:
  {{- range $grants }}
  {{- $group := get $switches .kind | default "apps" }}
  {{- $plural := printf "%ss" .kind }}
  {{- if contains "." .kind }}
    {{- $parts := splitn "." 3 .kind }}
    {{- $plural = $parts._0 }}
    {{- $group = $parts._2 }}
  {{- else if and .suspend (not (hasKey $switches .kind)) }}
    {{- fail (printf "agent.rbac: a %s has no spec.suspend; remove `suspend`" .kind) }}
  {{- end }}
  - apiGroups: [{{ $group }}]
    resources: [{{ $plural }}{{ if not (or .suspend (hasKey $switches .kind)) }}/scale{{ end }}]
    verbs: [get, patch]
    {{- with .names }}
    resourceNames: {{ toJson . }}
    {{- end }}
  {{- if or .list .pattern }}
  {{- if .names }}
    {{- fail "agent.rbac: `list` or `pattern` would reveal objects that are not in `names`; set only one of them" }}
  {{- end }}
  - apiGroups: [{{ $group }}]
    resources: [{{ $plural }}]
    verbs: [list]
  {{- end }}
  {{- if .pattern }}
  - apiGroups: [autoscaling, keda.sh]
    resources: [horizontalpodautoscalers, scaledobjects]
    verbs: [list]
  {{- end }}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ quote $name }}
  namespace: {{ quote $namespace }}
  labels:
    {{- include "quorate.labels" $this | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ quote $name }}
subjects:
  - kind: ServiceAccount
    name: {{ $.Release.Name }}-agent
    namespace: {{ quote $.Release.Namespace }}
{{- end }}
{{- end }}
