{{- define "hypercache.secret" -}}
{{ .Values.existingSecret | default .Names.full | quote }}
{{- end }}

{{/* The arguments for the ports of nodes and proxies. Options such as --resp would override the user's settings. */}}
{{- define "hypercache.listen" -}}
- --set=cluster.listen=[::]:7379
- --set=resp.listen=[::]:6379
- --set=admin.listen=[::]:8379
{{- end }}

{{/* The lines of a service's spec that choose IPv4, IPv6 or both. */}}
{{- define "hypercache.ipFamilies" -}}
{{- range $field, $value := .Values.service }}
{{- if $value }}
  {{ $field }}: {{ toJson $value }}
{{- end }}
{{- end }}
{{- end }}

{{/* The arguments for authentication and TLS, which nodes and proxies share. */}}
{{- define "hypercache.security" -}}
- --set=resp.password_file=/run/secrets/hypercache/password
- --set=security.auth=hmac
- --set=security.key_file=/run/secrets/hypercache/keys
{{- if .Values.tls.existingSecret }}
{{- range list "resp_tls" "cluster_tls" }}
- --set={{ . }}.certificate=/run/secrets/tls/tls.crt
- --set={{ . }}.key=/run/secrets/tls/tls.key
- --set={{ . }}.ca=/run/secrets/tls/ca.crt
{{- end }}
{{- end }}
{{- end }}

{{/* The argument that allows the names of a pod and of its headless service at the admin port. Takes the name of the service. */}}
{{- define "hypercache.adminHosts" -}}
{{- $names := list }}
{{- range $host := list . (printf "$(POD).%s" .) }}
  {{- range list "" ".$(NAMESPACE)" ".$(NAMESPACE).svc" ".$(NAMESPACE).svc.cluster.local" }}
    {{- $names = append $names (print $host .) }}
  {{- end }}
{{- end -}}
- --set=admin.hosts={{ join "," $names }}
{{- end }}

{{- define "hypercache.metricsSecret" -}}
{{ .Values.serviceMonitor.existingSecret | default (printf "%s-metrics" .Names.full) }}
{{- end }}

{{/* The arguments of a node for the remote port. */}}
{{- define "hypercache.remote" -}}
{{- $remote := .Values.remote }}
{{- $address := $remote.advertise | default (printf "%s-remote.$(NAMESPACE).svc" .Names.full) -}}
- --set=remote.listen=[::]:10379
- --set=remote.advertise={{ $address }}{{ if not (regexMatch `:\d+$` $address) }}:{{ int $remote.service.port }}{{ end }}
- --set=remote.key_file=/run/secrets/remote/keys
{{- if $remote.tls.existingSecret }}
- --set=remote_tls.certificate=/run/secrets/remote-tls/tls.crt
- --set=remote_tls.key=/run/secrets/remote-tls/tls.key
- --set=remote_tls.ca=/run/secrets/remote-tls/ca.crt
{{- end }}
{{- end }}

{{/* The secrets of the remote port, by the name of their volume. */}}
{{- define "hypercache.remoteSecrets" -}}
{{- if .Values.remote.enabled }}
remote: {{ quote .Values.remote.existingSecret }}
{{- with .Values.remote.tls.existingSecret }}
remote-tls: {{ quote . }}
{{- end }}
{{- end }}
{{- end }}

{{/* The nodes' port for Redis Cluster clients, which the setting resp_cluster.listen can change. Empty if it is off. */}}
{{- define "hypercache.clusterClientPort" -}}
{{- $arguments := include "hypercache.settings" (list . .Values.settings "settings") }}
{{- $listen := regexFind `--set=resp_cluster\.listen=[^"]*` $arguments | trimPrefix "--set=resp_cluster.listen=" | trim | default "9379" }}
{{- /* PORT, HOST:PORT, or an endpoint such as tcp:PORT:interface=HOST. */}}
{{- regexFind `^(tcp6?|ssl):(port=)?\d+` $listen | default $listen | regexFind `(^|[:=])[1-9]\d*$` | regexFind `\d+` }}
{{- end }}

{{- define "hypercache.ports" -}}
ports:
  - {name: resp, containerPort: 6379}
  - {name: cluster, containerPort: 7379}
  - {name: admin, containerPort: 8379}
{{- end }}

{{- define "hypercache.probes" -}}
startupProbe:
  httpGet: {path: /health/live, port: admin}
  periodSeconds: 2
  failureThreshold: 60
livenessProbe:
  httpGet: {path: /health/live, port: admin}
  timeoutSeconds: 5
  failureThreshold: 6
readinessProbe:
  httpGet: {path: /health/ready, port: admin}
  periodSeconds: 2
{{- end }}

{{- define "hypercache.mounts" -}}
volumeMounts:
  - {name: data, mountPath: /data}
  - {name: secrets, mountPath: /run/secrets/hypercache, readOnly: true}
  {{- if .Values.tls.existingSecret }}
  - {name: tls, mountPath: /run/secrets/tls, readOnly: true}
  {{- end }}
  {{- if (.Values.kubernetesApi).enabled }}
  - {name: kubernetes, mountPath: /run/secrets/kubernetes, readOnly: true}
  {{- end }}
{{- end }}

{{- define "hypercache.secretVolumes" -}}
- name: secrets
  secret: {secretName: {{ include "hypercache.secret" . }}, defaultMode: 0440}
{{- if .Values.tls.existingSecret }}
- name: tls
  secret: {secretName: {{ quote .Values.tls.existingSecret }}, defaultMode: 0440}
{{- end }}
{{- if (.Values.kubernetesApi).enabled }}
- name: kubernetes
  projected:
    sources:
      - serviceAccountToken: {path: token}
      - configMap: {name: kube-root-ca.crt, items: [{key: ca.crt, path: ca.crt}]}
{{- end }}
{{- end }}

{{/* The rules for clients and monitoring. Takes the root context and a second client port, if any. */}}
{{- define "hypercache.outsideIngress" -}}
{{- $policy := (index . 0).Values.networkPolicy }}
{{- /* A rule with an empty `from` would admit everyone. */}}
{{- with $policy.clients }}
- from: {{- toYaml . | nindent 4 }}
  ports: [{port: 6379}{{ with index $ 1 }}, {port: {{ . }}}{{ end }}]
{{- end }}
{{- with $policy.monitoring }}
- from: {{- toYaml . | nindent 4 }}
  ports: [{port: 8379}]
{{- end }}
{{- end }}
