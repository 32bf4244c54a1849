{{- define "quorate.agent.toml" -}}
root_file = "/etc/quorate/cluster/{{ .Values.cluster.clientRoot }}"
key_file = "/etc/quorate/key/agent.key"
state_dir = "/var/lib/quorate/agent"
{{ .Values.agent.config }}
{{- end }}

{{- if include "quorate.enabled" (dict "top" . "component" "agent") }}
{{- $agent := .Values.agent }}
{{- $this := dict "top" . "component" "agent" }}
{{- $config := merge (dict "agent.toml" (include "quorate.agent.toml" .)) $agent.files }}
{{- include "quorate.statefulset" (merge (dict
  "args" (list "agent" "run" "--config=/etc/quorate/config/agent.toml" "--http=0.0.0.0:8200")
  "ports" (dict "http" 8200)
  "secrets" (dict "key" (dict "name" $agent.keySecret "files" (list "agent.key")))
  "config" $config
  "token" (not (empty $agent.rbac))) $this) }}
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
  # The status of an agent that is not ready must stay reachable.
  publishNotReadyAddresses: true
  selector:
    {{- include "quorate.selector" $this | nindent 4 }}
  ports:
    - {name: http, port: 8200, targetPort: http, appProtocol: https}
{{- end }}
