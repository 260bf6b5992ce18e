{{/* The names and labels of the objects. hypercache.normalize puts the result of hypercache.names into .Names. */}}

{{/*
The names, as JSON. A release of this chart alone is named after the release. Its pods are selected only by app.kubernetes.io/name,
as in all earlier charts, because Kubernetes does not allow a StatefulSet's selector to change.
*/}}
{{- define "hypercache.names" -}}
{{- $release := .Release.Name }}
{{- $app := .Values.nameOverride | default .Chart.Name | toString }}
{{- $full := printf "%s-%s" $release $app }}
{{- /* In a dependency, the release's name alone may be the name of the parent's objects. */}}
{{- if and (not (contains "/charts/" .Template.BasePath)) (or (not .Values.nameOverride) (contains $app $release)) }}
  {{- $full = $release }}
{{- end }}
{{- $full = regexReplaceAll "[._]" (.Values.fullnameOverride | default $full | toString | lower) "-" }}
{{- $isPlain := and (eq $full $release) (not .Values.nameOverride) }}
{{- if ne (toString .Values.fullnameOverride) $release }}
  {{- $full = include "hypercache.shortened" (list $full "") }}
{{- end }}
{{- $names := dict "full" $full "app" ($app | trunc 63 | trimAll "-_.") "isPlain" $isPlain }}
{{- range list "proxy" "backup" }}
  {{- $_ := set $names . (include "hypercache.shortened" (list $full (print "-" .))) }}
{{- end }}
{{- toJson $names }}
{{- end }}

{{/* A name and a suffix in 52 characters, the limit of a StatefulSet or CronJob. A hash keeps shortened names distinct. */}}
{{- define "hypercache.shortened" -}}
{{- $name := index . 0 }}
{{- $room := sub 52 (len (index . 1)) | int }}
{{- if gt (len $name) $room }}
  {{- $name = printf "%s-%s" (trunc (sub $room 7 | int) $name | trimAll "-") (sha256sum $name | trunc 6) }}
{{- end }}
{{- $name }}{{ index . 1 }}
{{- end }}

{{/* The labels that select the pods of a component, as JSON. Takes the root context, and node, proxy or backup. */}}
{{- define "hypercache.selector" -}}
{{- $root := index . 0 }}
{{- $component := index . 1 }}
{{- if $root.Names.isPlain }}
  {{- dict "app.kubernetes.io/name" (printf "%s-%s" $root.Release.Name $component | trimSuffix "-node") | toJson }}
{{- else }}
  {{- $selector := dict "app.kubernetes.io/name" $root.Names.app "app.kubernetes.io/instance" $root.Release.Name }}
  {{- merge $selector (dict "app.kubernetes.io/component" $component "hypercache/cluster" $root.Names.full) | toJson }}
{{- end }}
{{- end }}

{{/* All labels of an object of a component, as YAML. Takes the same arguments. */}}
{{- define "hypercache.labels" -}}
{{- $root := index . 0 }}
{{- $labels := include "hypercache.selector" . | fromJson }}
{{- $_ := set $labels "app.kubernetes.io/instance" $root.Release.Name }}
{{- $_ := set $labels "app.kubernetes.io/component" (index . 1) }}
{{- $_ := set $labels "app.kubernetes.io/version" $root.Chart.AppVersion }}
{{- $_ := set $labels "app.kubernetes.io/managed-by" $root.Release.Service }}
{{- $_ := set $labels "helm.sh/chart" (printf "%s-%s" $root.Chart.Name $root.Chart.Version | replace "+" "_" | trunc 63 | trimAll "-_.") }}
{{- $_ := set $labels "hypercache/cluster" $root.Names.full }}
{{- toYaml $labels }}
{{- end }}

{{/* An object's name and labels. Takes the root context, the component and the name. */}}
{{- define "hypercache.metadata" -}}
name: {{ index . 2 | quote }}
labels: {{- include "hypercache.labels" . | nindent 2 }}
{{- end }}

{{/* Fails if the names or selectors do not fit what runs in the namespace. Without a cluster, as in helm template, lookup finds nothing. */}}
{{- define "hypercache.checkNames" -}}
{{- $full := .Names.full }}
{{- $selector := include "hypercache.selector" (list . "node") | fromJson }}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $full }}
  {{- /* Helm would change the services before Kubernetes refuses the StatefulSet. */}}
  {{- if and $.Release.IsUpgrade (ne (toJson .spec.selector.matchLabels) (toJson $selector)) }}
    {{- fail (printf "the StatefulSet %s selects %s, which cannot change: restore the former nameOverride or alias" $full (toJson .spec.selector.matchLabels)) }}
  {{- end }}
{{- else }}
  {{- $former := "" }}
  {{- /* The volumes of an earlier chart have only this label, and outlive their release. */}}
  {{- if ne $full .Release.Name }}
    {{- $claim := lookup "v1" "PersistentVolumeClaim" .Release.Namespace (printf "data-%s-0" .Release.Name) }}
    {{- $labels := dig "metadata" "labels" dict $claim }}
    {{- if and (eq (get $labels "app.kubernetes.io/name") .Release.Name) (not (hasKey $labels "app.kubernetes.io/instance")) }}
      {{- $former = .Release.Name }}
    {{- end }}
  {{- end }}
  {{- range (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items }}
    {{- $container := first .spec.template.spec.containers }}
    {{- if and (eq $container.name "node") (contains "/run/secrets/hypercache" (toJson $container)) }}
      {{- $other := .spec.selector.matchLabels | default dict }}
      {{- if eq (dig "annotations" "meta.helm.sh/release-name" "" .metadata) $.Release.Name }}
        {{- $former = .metadata.name }}
      {{- else if and (eq (get $other "app.kubernetes.io/name") (get $selector "app.kubernetes.io/name")) (or $.Names.isPlain (eq (len $other) 1)) }}
        {{- fail (printf "a service would select the pods of both %s and %s, which have the same app.kubernetes.io/name: set another nameOverride" $full .metadata.name) }}
      {{- end }}
    {{- end }}
  {{- end }}
  {{- if and $former (ne (toString .Values.newCluster) $full) }}
    {{- fail (printf "%s would start empty, but this release has its data in %s: set fullnameOverride to %s to keep that data, or newCluster to %s to start empty" $full $former $former $full) }}
  {{- end }}
{{- end }}
{{- end }}
