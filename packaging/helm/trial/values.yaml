# The trial cluster of docs/kubernetes.md: four replicas, a relay and an agent in one namespace.
replica:
  count: 4
  # Two windows of 2 s above the trial's `longest_hold` of 18 s.
  minReadySeconds: 22
  storage: {size: 1Gi}
agent:
  config: |
    [[engine]]
    name = "kubernetes"
    kubernetes = {}

    [[engine.target]]
    id = "kubernetes/deployment/{namespace}/{name}"
    kubernetes = "deployment/{target.namespace}/{target.name}"
  rbac:
    - {namespace: quorate-trial, kind: deployment, names: [worker]}
