{{/* The sizing rule of docs/guide/sizing.md, as `hypercache doctor` has it. */}}

{{/* One line for each limit that cannot hold memory.maxmemory. Takes the root context, with normalized values. */}}
{{- define "hypercache.sizingWarnings" -}}
{{- $mib := 1048576 }}
{{- $arguments := include "hypercache.settings" (list . .Values.settings "settings") | lower }}
{{- $maxmemory := include "hypercache.settingBytes" (list . $arguments "memory.maxmemory") | float64 }}
{{- $limit := include "hypercache.settingBytes" (list . $arguments "memory.limit") | float64 }}
{{- $container := dig "limits" "memory" "" (.Values.resources | default dict) }}
{{- if and $container (le $limit 0.0) }}
  {{- $limit = include "hypercache.quantity" $container | float64 }}
{{- end }}
{{- $fitting := max 0 (sub (div (mul (int64 $limit) 75) 100) (mul 128 $mib)) }}
{{- if and (gt $limit 0.0) (gt $maxmemory (float64 $fitting)) }}
WARNING: a memory limit of {{ div (int64 $limit) $mib }} MiB holds a memory.maxmemory of at most {{ div $fitting $mib }}mb, not {{ div (int64 $maxmemory) $mib }}mb. Nodes may evict keys or refuse writes earlier.
{{- end }}
{{- $mode := regexFind `--set=persistence\.mode=\s*\w+` $arguments | trimPrefix "--set=persistence.mode=" | trim | default "log" }}
{{- $needed := add (mul (int64 $maxmemory) (get (dict "log" 4 "snapshot" 2) $mode | default 0)) (mul 256 $mib) }}
{{- if and $maxmemory (has $mode (list "log" "snapshot")) (gt (float64 $needed) (include "hypercache.quantity" .Values.storage.size | float64)) }}
WARNING: storage.size is {{ .Values.storage.size }}, but a memory.maxmemory of {{ div (int64 $maxmemory) $mib }}mb needs up to {{ div $needed $mib }}Mi with persistence.mode {{ $mode }}.
{{- end }}
{{- end }}

{{/* The bytes of a size among the arguments; 0 if it is missing or a variable. Takes the root context, the arguments and the name. */}}
{{- define "hypercache.settingBytes" -}}
{{- $prefix := printf "--set=%s=" (index . 2) }}
{{- $text := regexFind (printf `%s[^"$]*"` $prefix) (index . 1) | trimPrefix $prefix | trimSuffix `"` | trim }}
{{- $suffix := regexFind "[a-z]+$" $text }}
{{- $units := ((index . 0).Files.Get "settings.json" | fromJson).units.bytes }}
{{- mulf (trimSuffix $suffix $text | trim | replace "_" "" | default 0) (get $units $suffix | default 1) }}
{{- end }}
