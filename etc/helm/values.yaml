# All values with their defaults. docs/guide/kubernetes.md explains the image and the secrets. The chart creates no secrets.
#
# These other spellings work too:
#   replicaCount, proxy.replicaCount        replicas, proxy.replicas
#   image.pullPolicy, image.pullSecrets     imagePullPolicy, imagePullSecrets
#   tls.secretName                          tls.existingSecret; tls.enabled must agree with whether a secret is named
#   securityContext                         containerSecurityContext
#   proxy.enabled: false                    no proxies
#   persistence.size                        storage.size
#   storageClass, storageClassName          storage.className, under `persistence` or `storage`
#   settings: {memory: {maxmemory: 2gb}}    replaces the setting with the dotted name, as does --set settings.memory.maxmemory=2gb
# Booleans and numbers may be quoted. In `settings`, the choices no, yes, off and on need no quotes.
# Top-level names that start with x-, . or _ can hold YAML anchors.
# As a subchart, the chart accepts `enabled` for the dependency's `condition`. It does not use `global`.

# Replaces the chart's name or alias in FULLNAME and in the label app.kubernetes.io/name. It cannot change later.
nameOverride: ""
# FULLNAME, the name of the service and the StatefulSet, and the prefix of all other names. The volumes depend on it.
# Empty: RELEASE, or RELEASE-NAME for a subchart or with nameOverride.
fullnameOverride: ""
# The chart refuses to start an empty cluster in a release that has another, unless this is the new cluster's FULLNAME.
newCluster: ""

# One name, or a map with registry, repository, tag and digest. Quote a tag that is a number. The default is hypercache:0.8.0
image:
# Empty: the default of Kubernetes.
imagePullPolicy: ""
imagePullSecrets: []

# Three nodes survive the failure of one. Two survive only a graceful stop, as in a rolling update.
replicas: 3
# The number of nodes that form a new cluster: more than half of the initial replicas. Leave it as it is when you scale.
bootstrapExpect: 3

# The secret with the entries `password` (for clients) and `keys` (from hypercache keygen). Empty: FULLNAME.
existingSecret: ""

tls:
  # A secret with tls.crt, tls.key and ca.crt, as cert-manager writes it. Enables TLS on the client port and the cluster port.
  # The admin port stays plain, so give Prometheus a user without permissions.
  existingSecret: ""

# For all services. Pods listen on IPv4 and IPv6. Empty: the primary family of the Kubernetes cluster.
service:
  # SingleStack, PreferDualStack or RequireDualStack.
  ipFamilyPolicy: ""
  # IPv4, IPv6 or both. The first cannot change later.
  ipFamilies: []

# Any settings of etc/node.toml. Quote large numbers.
settings:
  # At most 75 % of the memory limit, less 128 MiB. With a log, storage.size must be 4 times this, plus 256 MiB.
  memory.maxmemory: 1gb
  persistence.mode: log
  log.format: json

# A node uses one core. A CPU limit would stall it and cause failovers. To lower a limit, lower its request too.
resources:
  requests: {cpu: "1", memory: 2Gi}
  limits: {memory: 2Gi}

storage:
  size: 5Gi
  # Empty: the default storage class.
  className: ""

# Proxies in front of the nodes, at the service FULLNAME-proxy. They require Kubernetes 1.28.
proxy:
  # After you lower it, remove the former pods with hypercache node remove.
  replicas: 0
  # The processes per pod that serve clients, at most 64. 0: the proxy is one process.
  workers: 2
  # Applied after `settings`.
  settings: {}
  # A core per worker. Each worker has a near cache of its own.
  resources:
    requests: {cpu: "2", memory: 1Gi}
    limits: {memory: 1Gi}

# The port for a standby cluster or its source, at the service FULLNAME-remote (docs/guide/standby.md). Both clusters need it.
remote:
  enabled: false
  # The secret with the entry `keys` (from hypercache keygen). It is the same in both clusters, and not the key of the nodes.
  existingSecret: ""
  # HOST or HOST:PORT at which the other cluster reaches the service. Empty: its name inside this Kubernetes cluster.
  advertise: ""
  tls:
    # A secret with tls.crt, tls.key and ca.crt, from a CA that both clusters trust. Without it the traffic is not encrypted.
    existingSecret: ""
  service:
    # ClusterIP, NodePort or LoadBalancer.
    type: ClusterIP
    port: 10379
    # For example those that make a load balancer internal.
    annotations: {}
    # The networks that may use a LoadBalancer. Empty: all.
    loadBalancerSourceRanges: []

kubernetesApi:
  # Mounts ca.crt and token at /run/secrets/kubernetes, with which jwt.keys can be the API server (docs/guide/authentication.md).
  # The pod's service account needs no role.
  enabled: false

zones:
  # Spreads pods, replicas and voters over availability zones, and not only over hosts. Requires Kubernetes 1.35.
  enabled: false

# These apply to the pods of nodes, proxies and backups. The same name in `proxy` or `backup` replaces the value for those pods.
podAnnotations: {}
podLabels: {}
# Entries are added to the defaults, which meet the restricted Pod Security Standard. null removes one, such as runAsUser.
# On OpenShift, set runAsUser and fsGroup to null.
podSecurityContext: {}
containerSecurityContext: {}
affinity: {}
nodeSelector: {}
tolerations: []
# Not set: nodes and proxies are spread over hosts.
topologySpreadConstraints:
priorityClassName: ""
runtimeClassName: ""
schedulerName: ""
serviceAccountName: ""
# How long a terminating node or proxy still accepts connections, until services and load balancers have dropped it.
# Raise it for a slow load balancer.
preStopSeconds: 5
# Not set: preStopSeconds plus 90 s for a node or 30 s for a proxy, and 30 s for a backup.
terminationGracePeriodSeconds:

disruptionBudget:
  enabled: true
  maxUnavailable: 1

# If enabled, only nodes and proxies reach the cluster ports.
networkPolicy:
  enabled: false
  # The peers that may use the client ports, as in a rule's `from`. The default is all pods of the namespace.
  clients:
    - podSelector: {}
  # The peers that may use the admin port, such as Prometheus.
  monitoring: []
  # The peers that may use the remote port, such as an ipBlock with the other cluster's addresses.
  remote: []

# Requires the Prometheus operator. The job's name is FULLNAME, and the alert rules expect hypercache.
serviceMonitor:
  enabled: false
  # The secret with the entries `username` and `password` of the ACL user that Prometheus logs in as. Empty: FULLNAME-metrics.
  existingSecret: ""
  interval: 30s
  labels: {}

backup:
  enabled: false
  schedule: "0 3 * * *"
  # The PersistentVolumeClaim that receives the files.
  existingClaim: ""
  # The number of files to keep. Older ones are deleted after a successful backup.
  keep: 7
  s3:
    # s3://BUCKET/PREFIX, in place of the claim. `keep` does not apply: give the bucket a lifecycle rule.
    url: ""
    # A secret with AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and, if needed, AWS_ENDPOINT_URL.
    existingSecret: ""
  # A backup that takes longer is stopped, so that it cannot block the next ones.
  timeoutSeconds: 21600
  resources:
    requests: {cpu: 500m, memory: 512Mi}
