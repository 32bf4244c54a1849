apiVersion: v2
name: quorate
description: Replica, relay, agent and watcher of quorate, a Byzantine fault-tolerant control loop for workflow engines
type: application
version: 0.3.0
appVersion: 0.3.0
# Replicas select their key by the label apps.kubernetes.io/pod-index, which older versions do not set.
kubeVersion: ">=1.28.0-0"
