# The workers' Deployment, and a service account that can only scale it. tests/engines/external/temporal has no
# kubelet, so the image is a placeholder.
apiVersion: apps/v1
kind: Deployment
metadata: { name: ingest-workers }
spec:
  replicas: 2
  selector:
    matchLabels: { app: ingest-workers }
  template:
    metadata:
      labels: { app: ingest-workers }
    spec:
      # Longer than GRACE_PERIOD in worker.py. Kubernetes kills the worker after this time.
      terminationGracePeriodSeconds: 70
      containers:
        - { name: worker, image: registry.example/ingest-worker }
---
apiVersion: v1
kind: ServiceAccount
metadata: { name: quorate-agent }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: { name: scale-ingest-workers }
rules:
  - apiGroups: [apps]
    resources: [deployments/scale]
    resourceNames: [ingest-workers]
    verbs: [get, patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: { name: scale-ingest-workers }
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: scale-ingest-workers }
subjects:
  - { kind: ServiceAccount, name: quorate-agent, namespace: default }
