{{- include "hypercache.normalize" . -}}
{{- if .Values.networkPolicy.enabled }}
{{- $clusterClients := include "hypercache.clusterClientPort" . }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{- include "hypercache.metadata" (list . "node" .Names.full) | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{ include "hypercache.selector" (list . "node") }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {{ include "hypercache.selector" (list . "node") }}
      ports: [{port: 6379}, {port: 7379}, {port: 8379}{{ with $clusterClients }}, {port: {{ . }}}{{ end }}]
    {{- if .Values.proxy.replicas }}
    - from:
        - podSelector:
            matchLabels: {{ include "hypercache.selector" (list . "proxy") }}
      ports: [{port: 7379}]
    {{- end }}
    {{- if .Values.backup.enabled }}
    - from:
        - podSelector:
            matchLabels: {{ include "hypercache.selector" (list . "backup") }}
      ports: [{port: 6379}]
    {{- end }}
    {{- if .Values.remote.enabled }}
    - from: {{- toYaml .Values.networkPolicy.remote | nindent 8 }}
      ports: [{port: 10379}]
    {{- end }}
    {{- include "hypercache.outsideIngress" (list . $clusterClients) | trim | nindent 4 }}
{{- end }}
