{{- include "hypercache.normalize" . -}}
{{- if .Values.proxy.replicas }}
{{- $name := printf "%s-proxy" .Release.Name }}
{{- $pods := printf "%s-proxies.$(NAMESPACE).svc" .Release.Name }}
{{- $pod := include "hypercache.podValues" (list . .Values.proxy $name 30) | fromJson }}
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
metadata:
  name: {{ $name }}
spec:
  selector: {{ include "hypercache.proxySelector" . }}
  ports:
    - {name: resp, port: 6379}
---
# The other members reach the proxies here. The label is that which the ServiceMonitor selects.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-proxies
  labels: {{ include "hypercache.selector" . }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{ include "hypercache.proxySelector" . }}
  ports:
    - {name: cluster, port: 7379}
    - {name: admin, port: 8379}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
spec:
  replicas: {{ .Values.proxy.replicas }}
  serviceName: {{ .Release.Name }}-proxies
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{ include "hypercache.proxySelector" . }}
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
            matchLabels: {{ include "hypercache.proxySelector" . }}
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
            - --join={{ .Release.Name }}-nodes.$(NAMESPACE).svc:7379
            - --listen=0.0.0.0:7379
            - --resp=0.0.0.0:6379
            - --admin=0.0.0.0:8379
            {{- include "hypercache.adminHosts" (printf "%s-proxies" .Release.Name) | nindent 12 }}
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
metadata:
  name: {{ $name }}
spec:
  maxUnavailable: {{ .Values.disruptionBudget.maxUnavailable }}
  selector:
    matchLabels: {{ include "hypercache.proxySelector" . }}
{{- end }}
{{- if .Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}
spec:
  podSelector:
    matchLabels: {{ include "hypercache.proxySelector" . }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {{ include "hypercache.selector" . }}
        - podSelector:
            matchLabels: {{ include "hypercache.proxySelector" . }}
      # Each worker has a cluster port of its own.
      ports: [{port: 7379, endPort: {{ add 7379 $workers }}}]
    {{- include "hypercache.outsideIngress" (list . "") | trim | nindent 4 }}
{{- end }}
{{- end }}
