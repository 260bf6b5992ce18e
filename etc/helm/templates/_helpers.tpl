{{/* The label that selects the nodes of this release. Kubernetes does not allow a StatefulSet's selector to change. */}}
{{- define "hypercache.selector" -}}
{app.kubernetes.io/name: {{ quote .Release.Name }}}
{{- end }}

{{- define "hypercache.secret" -}}
{{ .Values.existingSecret | default .Release.Name | quote }}
{{- end }}

{{/* The fields that the pods of nodes and of backups share. */}}
{{- define "hypercache.pod" -}}
enableServiceLinks: false
automountServiceAccountToken: false
securityContext:
  runAsNonRoot: true
  runAsUser: 10001
  fsGroup: 10001
  seccompProfile: {type: RuntimeDefault}
{{- range $field := list "imagePullSecrets" "nodeSelector" "tolerations" }}
{{- with get $.Values $field }}
{{ $field }}: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}
{{- end }}

{{- define "hypercache.container" -}}
image: {{ quote .Values.image }}
securityContext:
  readOnlyRootFilesystem: true
  allowPrivilegeEscalation: false
  capabilities: {drop: [ALL]}
{{- end }}
