{{- include "hypercache.normalize" . -}}
{{- $nodes := printf "%s-nodes.$(NAMESPACE).svc" .Names.full }}
{{- $remoteSecrets := include "hypercache.remoteSecrets" . | fromYaml }}
{{- /* A node with the last copy of a slot waits up to 60 s, and then up to 10 s for its clients. */}}
{{- $pod := include "hypercache.podValues" (list . dict "node" 90) | fromJson }}
{{- include "hypercache.checkNames" . }}
{{- if .Release.IsInstall }}
{{- if or (gt (int .Values.bootstrapExpect) (int .Values.replicas)) (le (mul 2 .Values.bootstrapExpect) (int .Values.replicas)) }}
{{- fail (printf "bootstrapExpect must be more than half of replicas, and at most replicas: set it to %v" .Values.replicas) }}
{{- end }}
{{- end }}
{{- if and .Values.zones.enabled (semverCompare "<1.35.0-0" .Capabilities.KubeVersion.Version) }}
{{- fail "zones.enabled requires Kubernetes 1.35, which labels each pod with its zone" }}
{{- end }}
{{- /* helm template does not show NOTES.txt. */}}
{{- range include "hypercache.sizingWarnings" . | splitList "\n" | compact }}
# {{ . }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata: {{- include "hypercache.metadata" (list . "node" .Names.full) | nindent 2 }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ .Names.full }}-nodes
  # No node is ready before a majority runs.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{ include "hypercache.selector" (list . "node") }}
  template:
    metadata:
      {{- include "hypercache.podMetadata" (list $pod true) | nindent 6 }}
    spec:
      {{- include "hypercache.pod" $pod | nindent 6 }}
      {{- if not (hasKey $pod "topologySpreadConstraints") }}
      topologySpreadConstraints:
        {{- range compact (list "kubernetes.io/hostname" (ternary "topology.kubernetes.io/zone" "" .Values.zones.enabled)) }}
        - maxSkew: 1
          topologyKey: {{ . }}
          whenUnsatisfiable: DoNotSchedule
          # Otherwise a tainted host, such as the control plane, counts as empty and keeps further pods pending.
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels: {{ include "hypercache.selector" (list $ "node") }}
        {{- end }}
      {{- end }}
      containers:
        - name: node
          {{- include "hypercache.container" $pod | nindent 10 }}
          args:
            - node
            - --name=$(POD)
            # A pod that returns with an empty volume replaces its former self.
            - --set=node.replace_former_self=true
            - --advertise=$(POD).{{ $nodes }}
            - --join={{ $nodes }}:7379
            {{- include "hypercache.listen" . | nindent 12 }}
            {{- include "hypercache.adminHosts" (printf "%s-nodes" .Names.full) | nindent 12 }}
            - --set=resp.advertise=$(POD).{{ $nodes }}
            - --set=cluster.bootstrap_expect={{ .Values.bootstrapExpect }}
            {{- include "hypercache.security" . | nindent 12 }}
            {{- if .Values.remote.enabled }}
            {{- include "hypercache.remote" . | nindent 12 }}
            {{- end }}
            {{- include "hypercache.settings" (list . .Values.settings "settings") | trim | nindent 12 }}
          env:
            - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: HYPERCACHE_RESP_SECOND_PASSWORD_FILE, value: /run/secrets/hypercache/second-password}
            # A removed node joins again with its old volume only in a new pod.
            - {name: POD_UID, valueFrom: {fieldRef: {fieldPath: metadata.uid}}}
            {{- $zone := ternary "metadata.labels['topology.kubernetes.io/zone']" "spec.nodeName" .Values.zones.enabled }}
            - {name: HYPERCACHE_NODE_ZONE, valueFrom: {fieldRef: {fieldPath: {{ quote $zone }}}}}
          {{- include "hypercache.ports" . | nindent 10 }}
            {{- with include "hypercache.clusterClientPort" . }}
            - {name: resp-cluster, containerPort: {{ . }}}
            {{- end }}
            {{- if .Values.remote.enabled }}
            - {name: remote, containerPort: 10379}
            {{- end }}
          {{- include "hypercache.probes" . | nindent 10 }}
          {{- include "hypercache.preStop" $pod | nindent 10 }}
          resources: {{- toYaml .Values.resources | nindent 12 }}
          {{- include "hypercache.mounts" . | nindent 10 }}
            {{- range $volume, $_ := $remoteSecrets }}
            - {name: {{ $volume }}, mountPath: /run/secrets/{{ $volume }}, readOnly: true}
            {{- end }}
      volumes:
        {{- include "hypercache.secretVolumes" . | nindent 8 }}
        {{- range $volume, $secret := $remoteSecrets }}
        - name: {{ $volume }}
          secret: {secretName: {{ quote $secret }}, defaultMode: 0440}
        {{- end }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.storage.size }}}
