apiVersion: v2
name: quorate
description: Watcher, replica, relay and agent of quorate, which pages for broken pipelines and applies signed fixes
type: application
version: 0.4.0
appVersion: 0.4.0
# Replicas select their key by the label apps.kubernetes.io/pod-index, which older versions do not set.
kubeVersion: ">=1.28.0-0"
