{{- include "hypercache.normalize" . -}}
{{- if .Values.proxy.replicas }}
{{- $pods := printf "%s-proxies.$(NAMESPACE).svc" .Names.full }}
{{- $pod := include "hypercache.podValues" (list . .Values.proxy "proxy" 30) | fromJson }}
{{- $workers := int .Values.proxy.workers }}
{{- if or (lt $workers 0) (gt $workers 64) }}
{{- fail "proxy.workers must be between 0 and 64" }}
{{- end }}
{{- if semverCompare "<1.28.0-0" .Capabilities.KubeVersion.Version }}
{{- fail "proxy.replicas requires Kubernetes 1.28, which labels each pod with its index" }}
{{- end }}
# Clients connect here to use the proxies.
apiVersion: v1
kind: Service
metadata: {{- include "hypercache.metadata" (list . "proxy" (print .Names.full "-proxy")) | nindent 2 }}
spec:
  {{- include "hypercache.ipFamilies" . }}
  selector: {{ include "hypercache.selector" (list . "proxy") }}
  ports:
    - {name: resp, port: 6379}
---
# The other members reach the proxies here.
apiVersion: v1
kind: Service
metadata: {{- include "hypercache.metadata" (list . "proxy" (print .Names.full "-proxies")) | nindent 2 }}
spec:
  {{- include "hypercache.ipFamilies" . }}
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{ include "hypercache.selector" (list . "proxy") }}
  ports:
    - {name: cluster, port: 7379}
    - {name: admin, port: 8379}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {{- include "hypercache.metadata" (list . "proxy" .Names.proxy) | nindent 2 }}
spec:
  replicas: {{ .Values.proxy.replicas }}
  serviceName: {{ .Names.full }}-proxies
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{ include "hypercache.selector" (list . "proxy") }}
  template:
    metadata:
      {{- include "hypercache.podMetadata" (list $pod true) | nindent 6 }}
    spec:
      {{- include "hypercache.pod" $pod | nindent 6 }}
      {{- if not (hasKey $pod "topologySpreadConstraints") }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{ include "hypercache.selector" (list . "proxy") }}
      {{- end }}
      containers:
        - name: proxy
          {{- include "hypercache.container" $pod | nindent 10 }}
          args:
            - proxy
            - --workers={{ $workers }}
            - --name=$(POD)
            # With a fixed id, a pod returns as the same member although it has no volume.
            - --set=node.id=1000$(INDEX)
            - --advertise=$(POD).{{ $pods }}
            - --join={{ .Names.full }}-nodes.$(NAMESPACE).svc:7379
            {{- include "hypercache.listen" . | nindent 12 }}
            {{- include "hypercache.adminHosts" (printf "%s-proxies" .Names.full) | nindent 12 }}
            - --set=resp.advertise=$(POD).{{ $pods }}
            {{- include "hypercache.security" . | nindent 12 }}
            {{- include "hypercache.settings" (list . .Values.settings "settings") | trim | nindent 12 }}
            {{- include "hypercache.settings" (list . .Values.proxy.settings "proxy.settings") | trim | nindent 12 }}
          env:
            - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: HYPERCACHE_RESP_SECOND_PASSWORD_FILE, value: /run/secrets/hypercache/second-password}
            - {name: INDEX, valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}}
          {{- include "hypercache.ports" . | nindent 10 }}
          {{- include "hypercache.probes" . | nindent 10 }}
          {{- include "hypercache.preStop" $pod | nindent 10 }}
          resources: {{- toYaml .Values.proxy.resources | nindent 12 }}
          {{- include "hypercache.mounts" . | nindent 10 }}
      volumes:
        - {name: data, emptyDir: {}}
        {{- include "hypercache.secretVolumes" . | nindent 8 }}
{{- if .Values.disruptionBudget.enabled }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{- include "hypercache.metadata" (list . "proxy" .Names.proxy) | nindent 2 }}
spec:
  maxUnavailable: {{ .Values.disruptionBudget.maxUnavailable }}
  selector:
    matchLabels: {{ include "hypercache.selector" (list . "proxy") }}
{{- end }}
{{- if .Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{- include "hypercache.metadata" (list . "proxy" .Names.proxy) | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{ include "hypercache.selector" (list . "proxy") }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {{ include "hypercache.selector" (list . "node") }}
        - podSelector:
            matchLabels: {{ include "hypercache.selector" (list . "proxy") }}
      # Each worker has a cluster port of its own.
      ports: [{port: 7379, endPort: {{ add 7379 $workers }}}]
    {{- include "hypercache.outsideIngress" (list . "") | trim | nindent 4 }}
{{- end }}
{{- end }}
