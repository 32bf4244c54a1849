{{- if include "quorate.enabled" (dict "top" . "component" "replica") }}
{{- $replica := .Values.replica }}
{{- $this := dict "top" . "component" "replica" }}
{{- $args := list "run"
  "--config=/etc/quorate/cluster/replica.toml"
  "--key-file=/etc/quorate/key/replica-$(POD_INDEX).key"
  "--data-dir=/var/lib/quorate/replica"
  "--listen=0.0.0.0:7100"
  "--api-listen=0.0.0.0:7200"
  "--http=0.0.0.0:8100" }}
{{- $keys := list }}
{{- $urls := list }}
{{- range until (int $replica.count) }}
  {{- $keys = append $keys (printf "replica-%d.key" .) }}
  {{- $urls = append $urls (printf "database-%d.url" .) }}
{{- end }}
{{- $secrets := dict "key" (dict "name" $replica.keySecret "files" $keys) }}
{{- with $replica.databaseSecret }}
  {{- $args = append $args "--database-url-file=/etc/quorate/database/database-$(POD_INDEX).url" }}
  {{- $_ := set $secrets "database" (dict "name" . "files" $urls) }}
{{- end }}
{{- $ports := dict "peer" 7100 "api" 7200 "http" 8100 }}
{{- include "quorate.statefulset" (merge (dict "args" $args "ports" $ports "secrets" $secrets) $this) }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "quorate.metadata" $this | nindent 2 }}
spec:
  clusterIP: None
  # Replicas become ready only after they have reached each other.
  publishNotReadyAddresses: true
  selector:
    {{- include "quorate.selector" $this | nindent 4 }}
  ports:
    - {name: peer, port: 7100, targetPort: peer}
    - {name: api, port: 7200, targetPort: api}
    - {name: http, port: 8100, targetPort: http}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "quorate.metadata" $this | nindent 2 }}
spec:
  maxUnavailable: {{ $replica.maxUnavailable }}
  selector:
    matchLabels:
      {{- include "quorate.selector" $this | nindent 6 }}
{{- with $replica.external }}
{{- if .enabled }}
{{- if gt (int $replica.count) 1 }}
  {{- fail "replica.external needs replica.count=1, because each replica has its own address; install one release for each replica" }}
{{- end }}
---
# Both ports use mutual TLS and admit only keys that are registered in the cluster. The `http` port is not exposed.
apiVersion: v1
kind: Service
metadata:
  {{- include "quorate.metadata" (merge (dict "suffix" "-external") $this) | nindent 2 }}
  {{- with .annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .type }}
  {{- with .loadBalancerSourceRanges }}
  loadBalancerSourceRanges: {{ toJson . }}
  {{- end }}
  publishNotReadyAddresses: true
  selector:
    {{- include "quorate.selector" $this | nindent 4 }}
  ports:
    - {name: peer, port: {{ .peerPort }}, targetPort: peer{{ if eq .type "NodePort" }}, nodePort: {{ .peerPort }}{{ end }}}
    - {name: api, port: {{ .apiPort }}, targetPort: api{{ if eq .type "NodePort" }}, nodePort: {{ .apiPort }}{{ end }}}
{{- end }}
{{- end }}
{{- end }}
