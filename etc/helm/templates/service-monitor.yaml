{{- include "hypercache.normalize" . -}}
{{- if .Values.serviceMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ .Release.Name }}
  labels: {{- toYaml .Values.serviceMonitor.labels | nindent 4 }}
spec:
  jobLabel: app.kubernetes.io/name
  selector:
    matchLabels: {{ include "hypercache.selector" . }}
  endpoints:
    - port: admin
      path: /metrics
      interval: {{ quote .Values.serviceMonitor.interval }}
      basicAuth:
        username: {name: {{ include "hypercache.metricsSecret" . | quote }}, key: username}
        password: {name: {{ include "hypercache.metricsSecret" . | quote }}, key: password}
{{- end }}
