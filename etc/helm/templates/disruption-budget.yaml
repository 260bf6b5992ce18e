{{- include "hypercache.normalize" . -}}
{{- if .Values.disruptionBudget.enabled }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .Release.Name }}
spec:
  maxUnavailable: {{ required "disruptionBudget.maxUnavailable must not be empty" .Values.disruptionBudget.maxUnavailable }}
  selector:
    matchLabels: {{ include "hypercache.selector" . }}
{{- end }}
