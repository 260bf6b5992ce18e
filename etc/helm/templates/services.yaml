{{- include "hypercache.normalize" . -}}
# Clients connect here. Any ready node serves any key.
apiVersion: v1
kind: Service
metadata: {{- include "hypercache.metadata" (list . "node" .Names.full) | nindent 2 }}
spec:
  {{- include "hypercache.ipFamilies" . }}
  selector: {{ include "hypercache.selector" (list . "node") }}
  ports:
    - {name: resp, port: 6379}
    {{- with include "hypercache.clusterClientPort" . }}
    - {name: resp-cluster, port: {{ . }}}
    {{- end }}
---
# Nodes find each other here, before they are ready.
apiVersion: v1
kind: Service
metadata: {{- include "hypercache.metadata" (list . "node" (print .Names.full "-nodes")) | nindent 2 }}
spec:
  {{- include "hypercache.ipFamilies" . }}
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{ include "hypercache.selector" (list . "node") }}
  ports:
    - {name: resp, port: 6379}
    {{- with include "hypercache.clusterClientPort" . }}
    - {name: resp-cluster, port: {{ . }}}
    {{- end }}
    - {name: cluster, port: 7379}
    - {name: admin, port: 8379}
{{- if .Values.remote.enabled }}
{{- $service := .Values.remote.service }}
---
# The other cluster connects here. Any ready node passes its requests on.
apiVersion: v1
kind: Service
metadata: {{- include "hypercache.metadata" (list . "node" (print .Names.full "-remote")) | nindent 2 }}
  {{- with $service.annotations }}
  annotations:
    {{- range $name, $value := . }}
    {{ quote $name }}: {{ ternary $value (toJson $value) (kindIs "string" $value) | quote }}
    {{- end }}
  {{- end }}
spec:
  {{- include "hypercache.ipFamilies" . }}
  type: {{ $service.type }}
  {{- with $service.loadBalancerSourceRanges }}
  loadBalancerSourceRanges: {{ toJson . }}
  {{- end }}
  selector: {{ include "hypercache.selector" (list . "node") }}
  ports:
    - name: remote
      port: {{ int $service.port }}
      targetPort: remote
      {{- if eq $service.type "NodePort" }}
      nodePort: {{ regexFind `\d+$` .Values.remote.advertise }}
      {{- end }}
{{- end }}
