# docs/kubernetes.md shows how to create the ConfigMap and the Secrets that these values name.
# Values never contain a secret.

image:
  # Required. Build the image from packaging/Containerfile and push it to your own registry.
  repository: ""
  # Default: the chart's appVersion. To pin a digest, use TAG@sha256:DIGEST.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

cluster:
  # A ConfigMap with root.json. A replica also needs the other public files of its directory:
  # replica.toml, genesis.toml and, if it joins in a later epoch, next-root.json.
  configMap: quorate-cluster
  # The file in that ConfigMap that the relay and the agent trust as their root.
  clientRoot: root.json

# The listeners for probes, metrics and telemetry. quorate requires TLS and tokens beyond loopback.
http:
  # A Secret with tls.crt and tls.key. The ServiceMonitor also needs ca.crt.
  tlsSecret: quorate-tls
  # A Secret with tokens.json, from `quorate token create`.
  tokensSecret: quorate-tokens

replica:
  enabled: true
  # Use more than 1 only for a trial: all replicas of a release share one administrator and one Secret.
  count: 1
  # A Secret with replica-0.key, replica-1.key and so on.
  keySecret: quorate-replica
  # A Secret with database-0.url, database-1.url and so on. Without it, replicas store no history.
  databaseSecret: ""
  # A Service through which other parties reach the replica. It must pass TCP through without terminating TLS.
  external:
    enabled: false
    type: LoadBalancer
    # The ports of this replica's two addresses in the root.
    peerPort: 7100
    apiPort: 7200
    annotations: {}
    loadBalancerSourceRanges: []
  # The disruption budget. It covers only this release. 0 blocks node drains until you delete the pod yourself.
  maxUnavailable: 1
  # How long /readyz must succeed before the pod is ready, also after an outage. Rolling updates and node drains
  # wait for this, but traffic does not.
  # Allow `longest_hold` plus two windows, or a rolling update loses the events of slow senders.
  minReadySeconds: 110
  storage: {size: 10Gi, className: ""}
  resources:
    requests: {cpu: 100m, memory: 256Mi}
    limits: {memory: 1Gi}
  extraArgs: []
  # A Secret with more files, mounted at /etc/quorate/extra.
  extraSecret: ""
  # Environment variables of quorate's container, as in a pod's spec: {name: HTTPS_PROXY, value: ...} or `valueFrom`.
  extraEnv: []
  # Sidecars, such as a database proxy. Under the `restricted` level, each needs its own securityContext.
  extraContainers: []
  # More volumes of the pod, and their mounts in quorate's container, such as a directory that it shares with a sidecar.
  extraVolumes: []
  extraVolumeMounts: []
  # For example, the cloud identity that a sidecar uses.
  serviceAccountAnnotations: {}
  podAnnotations: {}
  podLabels: {}
  nodeSelector: {}
  tolerations: []
  affinity: {}
  priorityClassName: ""

relay:
  enabled: true
  # A Secret with relay.key.
  keySecret: quorate-relay
  # The queue holds up to 640 MiB by default.
  storage: {size: 2Gi, className: ""}
  resources:
    requests: {cpu: 50m, memory: 64Mi}
    limits: {memory: 512Mi}
  extraArgs: []
  extraSecret: ""
  extraEnv: []
  extraContainers: []
  extraVolumes: []
  extraVolumeMounts: []
  serviceAccountAnnotations: {}
  podAnnotations: {}
  podLabels: {}
  nodeSelector: {}
  tolerations: []
  affinity: {}
  priorityClassName: ""

agent:
  enabled: true
  # A Secret with agent.key.
  keySecret: quorate-agent
  # Required. The [[engine]] tables of agent.toml; see `quorate config example --agent`.
  # The chart sets root_file, key_file and state_dir.
  config: ""
  # More files for the directory of agent.toml, such as an engine's `http_file`, as NAME: CONTENT.
  files: {}
  # The Kubernetes objects that the agent may change. If the list is empty, the pod gets no service account token.
  #   - namespace: jobs
  #     kind: deployment   # or statefulset, replicaset, cronjob, cronworkflow, PLURAL.VERSION.GROUP
  #     names: [worker]    # default: every object of this kind in the namespace
  #     list: false        # true also allows listing the objects, which saves requests; not with `names`
  #     pattern: false     # true if a [[pattern]] covers the objects; allows listing them and their autoscalers
  #     suspend: false     # true if the agent sets spec.suspend of a PLURAL.VERSION.GROUP instead of scaling it
  rbac: []
  storage: {size: 1Gi, className: ""}
  resources:
    requests: {cpu: 50m, memory: 64Mi}
    limits: {memory: 256Mi}
  extraArgs: []
  # A Secret with the engines' passwords and tokens, mounted at /etc/quorate/extra.
  extraSecret: ""
  extraEnv: []
  extraContainers: []
  extraVolumes: []
  extraVolumeMounts: []
  serviceAccountAnnotations: {}
  podAnnotations: {}
  podLabels: {}
  nodeSelector: {}
  tolerations: []
  affinity: {}
  priorityClassName: ""

# `quorate watch`, which pages for broken pipelines. It uses `image`, `http` and `serviceMonitor`.
watch:
  # If true, the release has only the watcher, and `cluster`, `replica`, `relay` and `agent` have no effect.
  enabled: false
  # Required. The text of watch.toml; see `quorate config example --watch`.
  # The chart overrides state_dir, http, tls_certificate, tls_key and tokens.
  config: ""
  # The volume holds the open incidents and silences.
  storage: {size: 1Gi, className: ""}
  # The watcher needs about 60 MB for every 1,000 pipelines. Raise the limit above 6,000.
  resources:
    requests: {cpu: 50m, memory: 64Mi}
    limits: {memory: 512Mi}
  extraArgs: []
  # A Secret with the files that `config` names, such as passwords and webhook URLs, mounted at /etc/quorate/extra.
  extraSecret: ""
  # The variables that `password_env` and the other `_env` keys name. Set them with `valueFrom.secretKeyRef`.
  extraEnv: []
  extraContainers: []
  extraVolumes: []
  extraVolumeMounts: []
  serviceAccountAnnotations: {}
  podAnnotations: {}
  podLabels: {}
  nodeSelector: {}
  tolerations: []
  affinity: {}
  priorityClassName: ""

# The next two need the Prometheus Operator. Set `labels` to what your Prometheus selects.
serviceMonitor:
  enabled: false
  # A Secret with prometheus.token, a token with the scope `read`. It must not end in a newline.
  tokenSecret: quorate-prometheus
  interval: 30s
  labels: {}

# The alerts and the dashboards are about replicas, so neither can be combined with `watch.enabled`.
alerts:
  enabled: false
  labels: {}

# A ConfigMap with the dashboards, for Grafana's sidecar.
dashboards:
  enabled: false
  labels: {grafana_dashboard: "1"}
