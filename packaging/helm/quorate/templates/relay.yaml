{{- if include "quorate.enabled" (dict "top" . "component" "relay") }}
{{- $this := dict "top" . "component" "relay" }}
{{- $args := list "relay"
  (printf "--root=/etc/quorate/cluster/%s" .Values.cluster.clientRoot)
  "--key=/etc/quorate/key/relay.key"
  "--queue=/var/lib/quorate/relay"
  "--listen=0.0.0.0:4318"
  "--grpc-port=4317" }}
{{- $secrets := dict "key" (dict "name" .Values.relay.keySecret "files" (list "relay.key")) }}
{{- $ports := dict "http" 4318 "grpc" 4317 }}
{{- include "quorate.statefulset" (merge (dict "args" $args "ports" $ports "secrets" $secrets) $this) }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "quorate.metadata" $this | nindent 2 }}
spec:
  selector:
    {{- include "quorate.selector" $this | nindent 4 }}
  ports:
    - {name: http, port: 4318, targetPort: http, appProtocol: https}
    - {name: grpc, port: 4317, targetPort: grpc, appProtocol: https}
{{- end }}
