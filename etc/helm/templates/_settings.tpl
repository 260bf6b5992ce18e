{{/* The values `settings` and `proxy.settings`. settings.json has the type of each setting; `make pages` generates it. */}}

{{/* The arguments for a map of settings. Takes the root context, the map, and the map's path for errors. */}}
{{- define "hypercache.settings" -}}
{{- $root := index . 0 }}
{{- $path := index . 2 }}
{{- $known := $root.Files.Get "settings.json" | fromJson }}
{{- /* The defaults have the exact names, so the other spellings come later and replace them. */}}
{{- $exact := dict }}
{{- $others := dict }}
{{- range $name, $value := index . 1 }}
  {{- if kindIs "map" $value }}
    {{- range $key, $each := $value }}
      {{- if and (kindIs "map" $each) (has $name (list "plugins" "jwt")) }}
        {{- range $inner, $own := $each }}{{ $_ := set $others (printf "%s.%s.%s" $name $key $inner) $own }}{{ end }}
      {{- else }}
        {{- $_ := set $others (printf "%s.%s" $name $key) $each }}
      {{- end }}
    {{- end }}
  {{- else }}
    {{- $_ := set (ternary $exact $others (hasKey $known.settings $name)) $name $value }}
  {{- end }}
{{- end }}
{{- range $name, $value := $others }}
  {{- $_ := set $exact (trim $name | lower | replace "-" "_") $value }}
{{- end }}
{{- range $name, $value := $exact }}
  {{- if not (kindIs "invalid" $value) }}
    {{- $place := printf "%s: %s" $path $name }}
    {{- $rule := get $known.settings (regexReplaceAll `^jwt\.\w+\.` $name "jwt.") }}
    {{- /* Only a node knows the settings of its plug-ins. */}}
    {{- if regexMatch `^plugins\.\w+\.\w+$` $name }}
      {{- $rule = dict "type" (get (dict "bool" "boolean" "slice" "list") (kindOf $value) | default "string") }}
    {{- end }}
    {{- $rule = required (printf "%s is not a setting: see etc/node.toml" $place) $rule }}
    {{- $text := include "hypercache.settingText" (list $place $rule $value) }}
    {{- /* Kubernetes replaces $(NAME) with an environment variable. */}}
    {{- if not (contains "$(" $text) }}
      {{- include "hypercache.checkSetting" (list $place $rule (trim $text | lower) $known.units) }}
    {{- end }}
    {{- include "hypercache.checkOwnSetting" (list $place $name $text $exact $root.Values) }}
- {{ printf "--set=%s=%s" $name $text | quote }}
  {{- end }}
{{- end }}
{{- end }}

{{/* The text of a value for --set. Takes the place for errors, the rule and the value. */}}
{{- define "hypercache.settingText" -}}
{{- $place := index . 0 }}
{{- $rule := index . 1 }}
{{- $value := index . 2 }}
{{- if kindIs "string" $value }}
  {{- $value }}
{{- else if and (kindIs "bool" $value) (ne $rule.type "boolean") }}
  {{- /* YAML reads yes, no, on and off as Booleans. */}}
  {{- $meant := "" }}
  {{- range ternary (list "yes" "on") (list "no" "off") $value }}
    {{- if has . ($rule.choices | default list) }}{{ $meant = . }}{{ end }}
  {{- end }}
  {{- if and (not $meant) (not $rule.choices) }}
    {{- fail (printf "%s cannot be a Boolean: put quotes around a text such as no or off" $place) }}
  {{- end }}
  {{- $meant | default (toString $value) }}
{{- else if or (kindIs "map" $value) (and (kindIs "slice" $value) (ne $rule.type "list")) }}
  {{- fail (printf "%s must be one value" $place) }}
{{- else }}
  {{- if kindIs "slice" $value }}
    {{- range $value }}
      {{- if not (kindIs "string" .) }}{{ fail (printf "%s must be a list of strings: put quotes around %v" $place .) }}{{ end }}
    {{- end }}
  {{- else if and (kindIs "float64" $value) (gt (float64 $value) 9007199254740991.0) }}
    {{- fail (printf "%s would be rounded: put quotes around the number" $place) }}
  {{- end }}
  {{- toJson $value }}
{{- end }}
{{- end }}

{{/* Fails if a node would refuse a text. Takes the place for errors, the rule, the text in lower case and the units. */}}
{{- define "hypercache.checkSetting" -}}
{{- $place := index . 0 }}
{{- $rule := index . 1 }}
{{- $text := index . 2 }}
{{- $choices := ternary (list "true" "false" "yes" "no" "on" "off" "1" "0") $rule.choices (eq $rule.type "boolean") }}
{{- if and $choices (not (has $text ($choices | default list))) }}
  {{- fail (printf "%s must be one of %s, not %q" $place (join ", " $choices) $text) }}
{{- else if has $rule.type (list "integer" "number") }}
  {{- $units := get (index . 3) $rule.unit | default dict }}
  {{- $suffix := regexFind "[a-z]+$" $text }}
  {{- $digits := trimSuffix $suffix $text | trim | replace "_" "" }}
  {{- $pattern := ternary `^[+-]?\d+$` `^[+-]?(\d+\.?\d*|\.\d+)(e[+-]?\d+)?$` (and (eq $rule.type "integer") (not $suffix)) }}
  {{- if or (not (regexMatch $pattern $digits)) (and $suffix (not (hasKey $units $suffix))) }}
    {{- $kinds := dict "" (ternary "a whole number" "a number" (eq $rule.type "integer")) "bytes" "a size such as 64mb" "seconds" "a time such as 500ms" }}
    {{- fail (printf "%s must be %s, not %q" $place (get $kinds $rule.unit) $text) }}
  {{- end }}
  {{- $number := mulf $digits (get $units $suffix | default 1) }}
  {{- if or (lt $number (float64 $rule.min)) (gt $number (float64 $rule.max)) }}
    {{- fail (printf "%s must be between %s and %s, not %s" $place (toJson $rule.min) (toJson $rule.max) $text) }}
  {{- end }}
{{- end }}
{{- end }}

{{/*
Fails for a setting that the chart's own arguments or services contradict. Any other setting replaces the chart's argument.
Takes the place, the name, the text, all settings and the values.
*/}}
{{- define "hypercache.checkOwnSetting" -}}
{{- $place := index . 0 }}
{{- $name := index . 1 }}
{{- $text := index . 2 }}
{{- $values := index . 4 }}
{{- $port := get (dict "resp.listen" "6379" "cluster.listen" "7379" "admin.listen" "8379") $name }}
{{- if and $port (not (regexMatch (printf `^(\[::\]|0\.0\.0\.0|\*|):%s$` $port) (trim $text))) }}
  {{- fail (printf "%s must be [::]:%s or 0.0.0.0:%s, where services and probes reach the pod" $place $port $port) }}
{{- else if and (has $name (list "node.name" "node.advertise" "cluster.join")) (not (has $text (list "" "[]"))) }}
  {{- fail (printf "%s is set by the chart, and cannot be changed" $place) }}
{{- else if and (eq $name "proxy.workers") (or (ne $text "0") (and $values.proxy.replicas (int $values.proxy.workers))) }}
  {{- fail (printf "%s has no effect here: use the value proxy.workers, outside of the settings" $place) }}
{{- else if and (has $name (list "remote.listen" "remote.advertise" "remote.key_file")) (or $values.remote.enabled (not (has $text (list "" "off")))) }}
  {{- fail (printf "%s is set by the chart: use the value remote, outside of the settings" $place) }}
{{- else if and (eq $name "resp.password") $text (not (hasKey (index . 3) "resp.password_file")) }}
  {{- fail (printf "%s conflicts with the entry password of the secret: see existingSecret" $place) }}
{{- end }}
{{- end }}
