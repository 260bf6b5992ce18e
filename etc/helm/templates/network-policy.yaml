{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ .Release.Name }}
spec:
  podSelector:
    matchLabels: {{ include "hypercache.selector" . }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {{ include "hypercache.selector" . }}
      ports: [{port: 6379}, {port: 7379}, {port: 8379}]
    {{- if .Values.backup.enabled }}
    - from:
        - podSelector:
            matchLabels: {app.kubernetes.io/name: {{ .Release.Name }}-backup}
      ports: [{port: 6379}]
    {{- end }}
    {{- /* A rule with an empty `from` would admit everyone. */}}
    {{- with .Values.networkPolicy.clients }}
    - from: {{- toYaml . | nindent 8 }}
      ports: [{port: 6379}]
    {{- end }}
    {{- with .Values.networkPolicy.monitoring }}
    - from: {{- toYaml . | nindent 8 }}
      ports: [{port: 8379}]
    {{- end }}
{{- end }}
