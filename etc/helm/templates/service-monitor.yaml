{{- include "hypercache.normalize" . -}}
{{- if .Values.serviceMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ quote .Names.full }}
  {{- $labels := include "hypercache.labels" (list . "node") | fromYaml }}
  labels: {{- include "hypercache.overlaid" (list $labels .Values.serviceMonitor.labels) | nindent 4 }}
spec:
  jobLabel: hypercache/cluster
  # The headless services of the nodes and proxies have the admin port.
  selector:
    matchLabels: {hypercache/cluster: {{ quote .Names.full }}}
  endpoints:
    - port: admin
      path: /metrics
      interval: {{ quote .Values.serviceMonitor.interval }}
      basicAuth:
        username: {name: {{ include "hypercache.metricsSecret" . | quote }}, key: username}
        password: {name: {{ include "hypercache.metricsSecret" . | quote }}, key: password}
{{- end }}
