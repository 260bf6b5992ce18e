{{/*
Replaces the other spellings that values.schema.json allows with those of values.yaml. Each template includes it first.
It works on a copy, because a parent chart shares the values, and a second call changes nothing.
*/}}
{{- define "hypercache.normalize" -}}
{{- $values := deepCopy .Values }}
{{- $_ := set . "Values" $values }}
{{- $_ := set . "Names" (include "hypercache.names" . | fromJson) }}
{{- /* The values of an earlier chart, which helm upgrade --reuse-values keeps, lack this section. */}}
{{- $_ := set $values "remote" (merge ($values.remote | default dict) (dict "tls" dict "service" (dict "type" "ClusterIP" "port" 10379))) }}
{{- range $section := list $values $values.remote $values.tls $values.persistence $values.proxy $values.kubernetesApi $values.zones $values.disruptionBudget $values.networkPolicy $values.serviceMonitor $values.backup }}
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
{{- range $section := list $values $values.proxy $values.backup }}
  {{- if $section.securityContext }}
    {{- include "hypercache.alias" (list $section "containerSecurityContext" dict $section "securityContext") }}
  {{- end }}
{{- end }}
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

{{- if $values.remote.enabled }}
  {{- include "hypercache.checkRemote" $values }}
{{- end }}
{{- include "hypercache.checkResources" (list "resources" $values.resources) }}
{{- if $values.proxy.replicas }}
  {{- include "hypercache.checkResources" (list "proxy.resources" $values.proxy.resources) }}
{{- end }}
{{- if $values.backup.enabled }}
  {{- include "hypercache.checkResources" (list "backup.resources" $values.backup.resources) }}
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

{{/* Fails if the remote port would be unprotected or unreachable. Takes the values. */}}
{{- define "hypercache.checkRemote" -}}
{{- $service := .remote.service }}
{{- if not .remote.existingSecret }}
  {{- fail "remote.enabled requires remote.existingSecret, a secret with the entry keys that both clusters share" }}
{{- else if gt (int $service.port) 65535 }}
  {{- fail "remote.service.port must be at most 65535" }}
{{- else if and (ne $service.type "ClusterIP") (not .remote.advertise) }}
  {{- fail (printf "a %s requires remote.advertise, the address at which the other cluster reaches it" $service.type) }}
{{- else if and (eq $service.type "NodePort") (not (regexMatch `:\d+$` .remote.advertise)) }}
  {{- fail "with a NodePort, remote.advertise must be HOST:PORT; that port becomes the node port" }}
{{- else if and $service.loadBalancerSourceRanges (ne $service.type "LoadBalancer") }}
  {{- fail "remote.service.loadBalancerSourceRanges requires the type LoadBalancer" }}
{{- else if and .networkPolicy.enabled (not .networkPolicy.remote) }}
  {{- fail "networkPolicy.remote must list the peers that may use the remote port" }}
{{- end }}
{{- end }}

{{/* Fails if a limit is below its request, because Kubernetes would refuse the pods. Takes the path for errors and the resources. */}}
{{- define "hypercache.checkResources" -}}
{{- $path := index . 0 }}
{{- $resources := index . 1 | default dict }}
{{- range $name, $limit := $resources.limits }}
  {{- $request := get ($resources.requests | default dict) $name }}
  {{- if and $request (not (kindIs "invalid" $limit)) }}
    {{- if lt (include "hypercache.quantity" $limit | float64) (include "hypercache.quantity" $request | float64) }}
      {{- fail (printf "%s.limits.%s is %v, below %s.requests.%s of %v: lower the request or raise the limit" $path $name $limit $path $name $request) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}

{{/* The number that a quantity such as 2Gi or 500m stands for. */}}
{{- define "hypercache.quantity" -}}
{{- $units := dict "n" 1e-9 "u" 1e-6 "m" 1e-3 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "P" 1e15 "E" 1e18 }}
{{- $factor := 1 }}
{{- range list "Ki" "Mi" "Gi" "Ti" "Pi" "Ei" }}
  {{- $factor = mul $factor 1024 }}
  {{- $_ := set $units . $factor }}
{{- end }}
{{- $suffix := regexFind "[A-Za-z]+$" (toString .) }}
{{- mulf (trimSuffix $suffix (toString .)) (get $units $suffix | default 1) }}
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
