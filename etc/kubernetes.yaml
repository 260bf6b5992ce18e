# A three-node cluster. docs/guide/kubernetes.md explains the image and the secret that it needs.
# Generated from the chart in etc/helm by `make manifest`.
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: "hypercache"
  labels:
    app.kubernetes.io/component: node
    app.kubernetes.io/instance: hypercache
    app.kubernetes.io/name: hypercache
    hypercache/cluster: hypercache
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {"app.kubernetes.io/name":"hypercache"}
---
# Clients connect here. Any ready node serves any key.
apiVersion: v1
kind: Service
metadata:
  name: "hypercache"
  labels:
    app.kubernetes.io/component: node
    app.kubernetes.io/instance: hypercache
    app.kubernetes.io/name: hypercache
    hypercache/cluster: hypercache
spec:
  selector: {"app.kubernetes.io/name":"hypercache"}
  ports:
    - {name: resp, port: 6379}
    - {name: resp-cluster, port: 9379}
---
# Nodes find each other here, before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: "hypercache-nodes"
  labels:
    app.kubernetes.io/component: node
    app.kubernetes.io/instance: hypercache
    app.kubernetes.io/name: hypercache
    hypercache/cluster: hypercache
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {"app.kubernetes.io/name":"hypercache"}
  ports:
    - {name: resp, port: 6379}
    - {name: resp-cluster, port: 9379}
    - {name: cluster, port: 7379}
    - {name: admin, port: 8379}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: "hypercache"
  labels:
    app.kubernetes.io/component: node
    app.kubernetes.io/instance: hypercache
    app.kubernetes.io/name: hypercache
    hypercache/cluster: hypercache
spec:
  replicas: 3
  serviceName: hypercache-nodes
  # No node is ready before a majority runs.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {"app.kubernetes.io/name":"hypercache"}
  template:
    metadata:
      labels:
        app.kubernetes.io/component: node
        app.kubernetes.io/instance: hypercache
        app.kubernetes.io/name: hypercache
        hypercache/cluster: hypercache
      annotations:
        prometheus.io/port: "8379"
        prometheus.io/scrape: "true"
    spec:
      enableServiceLinks: false
      automountServiceAccountToken: false
      securityContext:
        fsGroup: 10001
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile:
          type: RuntimeDefault
      terminationGracePeriodSeconds: 95
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: DoNotSchedule
          # Otherwise a tainted host, such as the control plane, counts as empty and keeps further pods pending.
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels: {"app.kubernetes.io/name":"hypercache"}
      containers:
        - name: node
          image: "hypercache:0.8.0"
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
            readOnlyRootFilesystem: true
          args:
            - node
            - --name=$(POD)
            # A pod that returns with an empty volume replaces its former self.
            - --set=node.replace_former_self=true
            - --advertise=$(POD).hypercache-nodes.$(NAMESPACE).svc
            - --join=hypercache-nodes.$(NAMESPACE).svc:7379
            - --set=cluster.listen=[::]:7379
            - --set=resp.listen=[::]:6379
            - --set=admin.listen=[::]:8379
            - --set=admin.hosts=hypercache-nodes,hypercache-nodes.$(NAMESPACE),hypercache-nodes.$(NAMESPACE).svc,hypercache-nodes.$(NAMESPACE).svc.cluster.local,$(POD).hypercache-nodes,$(POD).hypercache-nodes.$(NAMESPACE),$(POD).hypercache-nodes.$(NAMESPACE).svc,$(POD).hypercache-nodes.$(NAMESPACE).svc.cluster.local
            - --set=resp.advertise=$(POD).hypercache-nodes.$(NAMESPACE).svc
            - --set=cluster.bootstrap_expect=3
            - --set=resp.password_file=/run/secrets/hypercache/password
            - --set=security.auth=hmac
            - --set=security.key_file=/run/secrets/hypercache/keys
            - "--set=log.format=json"
            - "--set=memory.maxmemory=1gb"
            - "--set=persistence.mode=log"
          env:
            - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: HYPERCACHE_RESP_SECOND_PASSWORD_FILE, value: /run/secrets/hypercache/second-password}
            # A removed node joins again with its old volume only in a new pod.
            - {name: POD_UID, valueFrom: {fieldRef: {fieldPath: metadata.uid}}}
            - {name: HYPERCACHE_NODE_ZONE, valueFrom: {fieldRef: {fieldPath: "spec.nodeName"}}}
          ports:
            - {name: resp, containerPort: 6379}
            - {name: cluster, containerPort: 7379}
            - {name: admin, containerPort: 8379}
            - {name: resp-cluster, containerPort: 9379}
          startupProbe:
            httpGet: {path: /health/live, port: admin}
            periodSeconds: 2
            failureThreshold: 60
          livenessProbe:
            httpGet: {path: /health/live, port: admin}
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /health/ready, port: admin}
            periodSeconds: 2
          # Services send new connections to a terminating pod until all hosts have learned of its deletion.
          lifecycle:
            preStop:
              exec: {command: [sleep, "5"]}
          resources:
            limits:
              memory: 2Gi
            requests:
              cpu: "1"
              memory: 2Gi
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: secrets, mountPath: /run/secrets/hypercache, readOnly: true}
      volumes:
        - name: secrets
          secret: {secretName: "hypercache", defaultMode: 0440}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 5Gi}
