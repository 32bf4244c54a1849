{{/*
The StatefulSet of a replica, relay, agent or watcher. Each of them has state that must survive a restart, and
that two processes must never use at the same time. Parameters, besides `top` and `component`:

  args     the command's arguments
  ports    the container's ports by name; probes use `http`
  secrets  the Secrets to mount: {DIRECTORY: {name: SECRET, files: [FILE, ...]}}, if it has any of its own
  config   the data of the component's own ConfigMap, if it has one
  token    whether the pod gets a service account token
*/}}
{{- define "quorate.statefulset" -}}
{{- $all := .top.Values }}
{{- $own := get $all .component }}
{{- $inCluster := ne .component "watch" }}
{{- $name := printf "%s-%s" .top.Release.Name .component }}
{{- if gt (len .top.Release.Name) 44 }}
  {{- fail "the release name must have at most 44 characters, or Kubernetes cannot label the pods" }}
{{- end }}
{{- $secrets := merge (dict) (.secrets | default dict) (dict
  "tls" (dict "name" $all.http.tlsSecret "files" (list "tls.crt" "tls.key"))
  "tokens" (dict "name" $all.http.tokensSecret "files" (list "tokens.json"))) }}
{{- with $own.extraSecret }}
  {{- $_ := set $secrets "extra" (dict "name" .) }}
{{- end -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "quorate.metadata" . | nindent 2 }}
spec:
  serviceName: {{ $name }}
  replicas: {{ $own.count | default 1 }}
  # A replica is not ready without a quorum, so no pod may wait for another.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- include "quorate.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- merge (include "quorate.selector" . | fromYaml) $own.podLabels | toYaml | nindent 8 }}
      {{- $checksum := dict }}
      {{- with .config }}
        {{- $checksum = dict "checksum/config" (toJson . | sha256sum) }}
      {{- end }}
      {{- with merge $checksum $own.podAnnotations }}
      annotations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      serviceAccountName: {{ $name }}
      automountServiceAccountToken: {{ .token | default false }}
      # Service links would add QUORATE_* variables, and quorate reads its settings from that prefix.
      enableServiceLinks: false
      # Longer than all of quorate's shutdown timeouts.
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      {{- with $all.image.pullSecrets }}
      imagePullSecrets:
        {{- range . }}
        - name: {{ quote . }}
        {{- end }}
      {{- end }}
      {{- range $key, $value := pick $own "nodeSelector" "tolerations" "affinity" "priorityClassName" }}
      {{- if $value }}
      {{ $key }}: {{ toJson $value }}
      {{- end }}
      {{- end }}
      {{- if gt (int $own.count) 1 }}
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{- include "quorate.selector" . | nindent 14 }}
      {{- end }}
      containers:
        - name: {{ .component }}
          image: "{{ $all.image.repository }}:{{ $all.image.tag | default .top.Chart.AppVersion }}"
          imagePullPolicy: {{ $all.image.pullPolicy }}
          args:
            {{- toYaml .args | nindent 12 }}
            - --tls-certificate=/etc/quorate/tls/tls.crt
            - --tls-key=/etc/quorate/tls/tls.key
            - --tokens=/etc/quorate/tokens/tokens.json
            {{- range $own.extraArgs }}
            - {{ quote . }}
            {{- end }}
          env:
            - name: POD_INDEX
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['apps.kubernetes.io/pod-index']
            {{- with $own.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            {{- range $port, $number := .ports }}
            - {name: {{ $port }}, containerPort: {{ $number }}}
            {{- end }}
          # A restart would only make a replica read its journal again, so allow it an hour.
          startupProbe:
            httpGet: {path: /livez, port: http, scheme: HTTPS}
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 720
          livenessProbe:
            httpGet: {path: /livez, port: http, scheme: HTTPS}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: http, scheme: HTTPS}
            periodSeconds: 5
            timeoutSeconds: 5
            {{- with $own.minReadySeconds }}
            # Unlike the StatefulSet's minReadySeconds, this also delays evictions under the disruption budget.
            successThreshold: {{ div (add . 9) 5 }}
            {{- end }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          resources:
            {{- toYaml $own.resources | nindent 12 }}
          terminationMessagePolicy: FallbackToLogsOnError
          volumeMounts:
            - {name: data, mountPath: /var/lib/quorate}
            {{- if $inCluster }}
            - {name: cluster, mountPath: /etc/quorate/cluster, readOnly: true}
            {{- end }}
            {{- if .config }}
            - {name: config, mountPath: /etc/quorate/config, readOnly: true}
            {{- end }}
            {{- range $directory, $_ := $secrets }}
            - {name: {{ $directory }}, mountPath: /etc/quorate/{{ $directory }}, readOnly: true}
            {{- end }}
            {{- with $own.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
        {{- with $own.extraContainers }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      volumes:
        {{- with $own.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
        {{- if $inCluster }}
        - name: cluster
          configMap: {name: {{ quote $all.cluster.configMap }}}
        {{- end }}
        {{- if .config }}
        - name: config
          configMap: {name: {{ $name }}}
        {{- end }}
        {{- range $directory, $secret := $secrets }}
        - name: {{ $directory }}
          secret:
            secretName: {{ quote $secret.name }}
            defaultMode: 288 # 0440
            {{- with $secret.files }}
            items:
              {{- range . }}
              - {key: {{ . }}, path: {{ . }}}
              {{- end }}
            {{- end }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $own.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ $own.storage.size }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "quorate.metadata" . | nindent 2 }}
  {{- with $own.serviceAccountAnnotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
automountServiceAccountToken: false
{{- end }}
