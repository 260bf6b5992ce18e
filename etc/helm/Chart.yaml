apiVersion: v2
name: hypercache
description: A distributed cache for Redis clients
version: 0.8.0
appVersion: 0.8.0
# For nodeTaintsPolicy.
kubeVersion: ">=1.26.0-0"
