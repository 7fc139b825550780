apiVersion: v2
name: conclave
description: A cluster of `conclave serve`. See docs/guides/kubernetes.md.
version: 0.2.1
kubeVersion: ">=1.26.0-0"
