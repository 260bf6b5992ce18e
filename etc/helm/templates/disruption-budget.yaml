{{- include "hypercache.normalize" . -}}
{{- if .Values.disruptionBudget.enabled }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{- include "hypercache.metadata" (list . "node" .Names.full) | nindent 2 }}
spec:
  maxUnavailable: {{ required "disruptionBudget.maxUnavailable must not be empty" .Values.disruptionBudget.maxUnavailable }}
  selector:
    matchLabels: {{ include "hypercache.selector" (list . "node") }}
{{- end }}
