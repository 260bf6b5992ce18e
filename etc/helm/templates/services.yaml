{{- include "hypercache.normalize" . -}}
# Clients connect here. Any ready node serves any key.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
spec:
  selector: {{ include "hypercache.selector" . }}
  ports:
    - {name: resp, port: 6379}
---
# Nodes find each other here, before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-nodes
  labels: {{ include "hypercache.selector" . }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{ include "hypercache.selector" . }}
  ports:
    - {name: resp, port: 6379}
    - {name: cluster, port: 7379}
    - {name: admin, port: 8379}
