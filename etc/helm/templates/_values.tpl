{{/*
Replaces the other spellings that values.schema.json allows with those of values.yaml. Each template includes it first.
It works on a copy, because a parent chart shares the values, and a second call changes nothing.
*/}}
{{- define "hypercache.normalize" -}}
{{- $values := deepCopy .Values }}
{{- $_ := set . "Values" $values }}
{{- range $section := list $values $values.tls $values.persistence $values.proxy $values.zones $values.disruptionBudget $values.networkPolicy $values.serviceMonitor $values.backup }}
  {{- if and $section (not (kindIs "invalid" $section.enabled)) }}
    {{- $_ := set $section "enabled" (has (toString $section.enabled | lower) (list "true" "yes" "on" "1")) }}
  {{- end }}
{{- end }}
{{- if eq (toString $values.enabled) "false" }}
  {{- fail "enabled only works as the Boolean in the condition of a dependency, such as hypercache.enabled" }}
{{- end }}

{{- include "hypercache.alias" (list $values "replicas" 3 $values "replicaCount") }}
{{- include "hypercache.alias" (list $values.proxy "replicas" 0 $values.proxy "replicaCount") }}
{{- include "hypercache.alias" (list $values.tls "existingSecret" "" $values.tls "secretName") }}
{{- $persistence := $values.persistence | default dict }}
{{- include "hypercache.alias" (list $values.storage "size" "5Gi" $persistence "size") }}
{{- range $section := list $values.storage $persistence }}
  {{- range list "storageClass" "storageClassName" }}
    {{- include "hypercache.alias" (list $values.storage "className" "" $section .) }}
  {{- end }}
{{- end }}
{{- $_ := set $values.backup "s3" ($values.backup.s3 | default dict) }}
{{- $_ := set $values.zones "enabled" ($values.zones.enabled | default false) }}
{{- $_ := set $values.proxy "replicas" (int $values.proxy.replicas) }}

{{- if and $values.tls.enabled (not $values.tls.existingSecret) }}
  {{- fail "tls.enabled requires tls.existingSecret, a secret with tls.crt, tls.key and ca.crt" }}
{{- else if and (eq (toString $values.tls.enabled) "false") $values.tls.existingSecret }}
  {{- fail "tls.enabled is false, but tls.existingSecret enables TLS: remove one of them" }}
{{- else if eq (toString $persistence.enabled) "false" }}
  {{- fail "persistence.enabled cannot be false, because each node needs a volume. To keep no keys on it, add persistence.mode: none to settings" }}
{{- else if and $values.proxy.enabled (not $values.proxy.replicas) }}
  {{- fail "proxy.enabled requires proxy.replicas of at least 1" }}
{{- else if eq (toString $values.proxy.enabled) "false" }}
  {{- $_ := set $values.proxy "replicas" 0 }}
{{- end }}

{{- $secrets := $values.imagePullSecrets | default list }}
{{- $_ := set $values "image" ($values.image | default dict) }}
{{- if kindIs "map" $values.image }}
  {{- $secrets = concat $secrets ($values.image.pullSecrets | default list) }}
  {{- include "hypercache.alias" (list $values "imagePullPolicy" "" $values.image "pullPolicy") }}
  {{- $_ := set $values "image" (include "hypercache.imageName" .) }}
{{- end }}
{{- $references := list }}
{{- range $secrets }}
  {{- $references = append $references (ternary (dict "name" .) . (kindIs "string" .)) }}
{{- end }}
{{- $_ := set $values "imagePullSecrets" $references }}
{{- end }}

{{/* Moves a value to its usual name. Takes the map, the name and the default, then the map and the name of the other spelling. */}}
{{- define "hypercache.alias" -}}
{{- $map := index . 0 }}
{{- $name := index . 1 }}
{{- $alias := index . 4 }}
{{- $value := get (index . 3) $alias }}
{{- if not (or (kindIs "invalid" $value) (eq (toString $value) "")) }}
  {{- $usual := get $map $name }}
  {{- if not (or (kindIs "invalid" $usual) (has (toString $usual) (list "" (toString (index . 2)) (toString $value)))) }}
    {{- fail (printf "%s is %v, but its other spelling %s is %v: remove one of them" $name $usual $alias $value) }}
  {{- end }}
  {{- $_ := set $map $name $value }}
{{- end }}
{{- $_ := unset (index . 3) $alias }}
{{- end }}

{{/* The name of an image that is given in parts. */}}
{{- define "hypercache.imageName" -}}
{{- $image := .Values.image }}
{{- if kindIs "float64" $image.tag }}
  {{- fail "image.tag needs quotes, because YAML reads a tag such as 1.10 as the number 1.1" }}
{{- end }}
{{- $name := list ($image.registry | default "" | trimSuffix "/") ($image.repository | default "hypercache") | compact | join "/" }}
{{- $tag := ternary "" (toString $image.tag) (kindIs "invalid" $image.tag) }}
{{- if regexMatch `[:@][^/]*$` $name }}
  {{- if or $tag $image.digest }}{{ fail "image.repository has a tag or a digest, so image.tag and image.digest must be empty" }}{{ end }}
{{- else if not $image.digest }}
  {{- $tag = $tag | default .Chart.AppVersion }}
{{- end }}
{{- $name }}{{ with $tag }}:{{ . }}{{ end }}{{ with $image.digest }}@{{ . }}{{ end }}
{{- end }}
