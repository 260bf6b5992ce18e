{{/* What the pods of nodes, proxies and backups share. Each template takes the result of hypercache.podValues. */}}

{{/*
The values of one kind of pod, as JSON. A value in the kind's section replaces that of the top level.
Takes the root context, the section, the component, and the seconds that a graceful stop may take.
*/}}
{{- define "hypercache.podValues" -}}
{{- $top := (index . 0).Values }}
{{- $pod := dict "image" $top.image "imagePullPolicy" $top.imagePullPolicy "imagePullSecrets" $top.imagePullSecrets }}
{{- $names := list "podAnnotations" "podLabels" "podSecurityContext" "containerSecurityContext" "affinity" "nodeSelector" "tolerations" }}
{{- $names = concat $names (list "topologySpreadConstraints" "priorityClassName" "runtimeClassName" "schedulerName" "serviceAccountName") }}
{{- $names = concat $names (list "preStopSeconds" "terminationGracePeriodSeconds") }}
{{- range $section := list $top (index . 1) }}
  {{- range $name, $value := $section }}
    {{- if and (has $name $names) (not (kindIs "invalid" $value)) }}{{ $_ := set $pod $name $value }}{{ end }}
  {{- end }}
{{- end }}
{{- $component := list (index . 0) (index . 2) }}
{{- $_ := set $pod "labels" (include "hypercache.labels" $component | fromYaml) }}
{{- range $name, $value := include "hypercache.selector" $component | fromJson }}
  {{- if hasKey ($pod.podLabels | default dict) $name }}{{ fail (printf "podLabels cannot change %s, which selects the pods" $name) }}{{ end }}
{{- end }}
{{- /* The values of an earlier chart, which helm upgrade --reuse-values keeps, lack preStopSeconds. */}}
{{- $delay := ternary (int $pod.preStopSeconds) 5 (hasKey $pod "preStopSeconds") }}
{{- $_ := set $pod "preStopSeconds" $delay }}
{{- /* The grace period includes the delay. */}}
{{- if not (hasKey $pod "terminationGracePeriodSeconds") }}
  {{- $_ := set $pod "terminationGracePeriodSeconds" (add $delay (index . 3)) }}
{{- end }}
{{- toJson $pod }}
{{- end }}

{{/* A map of defaults with the entries of a second map, as YAML. An entry that is null removes the default. */}}
{{- define "hypercache.overlaid" -}}
{{- $result := index . 0 }}
{{- range $name, $value := index . 1 }}
  {{- if kindIs "invalid" $value }}{{ $_ := unset $result $name }}{{ else }}{{ $_ := set $result $name $value }}{{ end }}
{{- end }}
{{- toYaml $result }}
{{- end }}

{{/* Takes the pod's values, and whether Prometheus scrapes the pod. */}}
{{- define "hypercache.podMetadata" -}}
{{- $pod := index . 0 }}
{{- $annotations := dict }}
{{- range $name, $value := $pod.podAnnotations }}
  {{- $isText := or (kindIs "string" $value) (kindIs "invalid" $value) }}
  {{- $_ := set $annotations $name (ternary $value (toJson $value) $isText) }}
{{- end }}
{{- $defaults := ternary (dict "prometheus.io/scrape" "true" "prometheus.io/port" "8379") dict (index . 1) -}}
labels: {{- include "hypercache.overlaid" (list $pod.labels $pod.podLabels) | nindent 2 }}
annotations: {{- include "hypercache.overlaid" (list $defaults $annotations) | nindent 2 }}
{{- end }}

{{- define "hypercache.pod" -}}
{{- $security := dict "runAsNonRoot" true "runAsUser" 10001 "fsGroup" 10001 "seccompProfile" (dict "type" "RuntimeDefault") -}}
enableServiceLinks: false
automountServiceAccountToken: false
securityContext: {{- include "hypercache.overlaid" (list $security .podSecurityContext) | nindent 2 }}
terminationGracePeriodSeconds: {{ int .terminationGracePeriodSeconds }}
{{- range $field := list "priorityClassName" "runtimeClassName" "schedulerName" "serviceAccountName" }}
{{- with get $ $field }}
{{ $field }}: {{ quote . }}
{{- end }}
{{- end }}
{{- range $field := list "imagePullSecrets" "nodeSelector" "tolerations" "affinity" "topologySpreadConstraints" }}
{{- with get $ $field }}
{{ $field }}: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}
{{- end }}

{{- define "hypercache.container" -}}
{{- $security := dict "readOnlyRootFilesystem" true "allowPrivilegeEscalation" false "capabilities" (dict "drop" (list "ALL")) -}}
image: {{ quote .image }}
{{- with .imagePullPolicy }}
imagePullPolicy: {{ . }}
{{- end }}
securityContext: {{- include "hypercache.overlaid" (list $security .containerSecurityContext) | nindent 2 }}
{{- end }}

{{/* The action `sleep` would require Kubernetes 1.30. */}}
{{- define "hypercache.preStop" -}}
{{- $delay := int .preStopSeconds }}
{{- if le (int .terminationGracePeriodSeconds) $delay }}
  {{- fail (printf "terminationGracePeriodSeconds must exceed preStopSeconds, which is %d" $delay) }}
{{- end }}
{{- if $delay -}}
# Services send new connections to a terminating pod until all hosts have learned of its deletion.
lifecycle:
  preStop:
    exec: {command: [sleep, "{{ $delay }}"]}
{{- end }}
{{- end }}
