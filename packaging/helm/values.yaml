# docs/guide/kubernetes.md shows these values in use.

image:
  # The chart of a release names the published image here. For the chart in the source, build packaging/Containerfile.
  repository: ringlog
  # Empty: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of Secrets for the registry.
  pullSecrets: []

# The node ID of a broker is the number of its pod, from 0 on. Drain a broker before you lower this value.
brokers: 3
# The voters of the metadata quorum: the first brokers, unless nMinusOne is enabled. Never change this value after the
# installation.
coordinators: 3
# Lets any two of three brokers be down. The coordinators get pods and machines of their own, and one in-sync replica is
# enough for a write. Choose this at the installation.
nMinusOne:
  enabled: false
  # The setting memory.bytes of a coordinator, and the size of its volume.
  memoryMiB: 256
  storageSize: 10Gi
# 22 characters: openssl rand 16 | basenc --base64url | tr -d =
# Empty: derived from the namespace and the name of the release. The volumes belong to one ID.
clusterId: ""
# The domain of the Kubernetes cluster.
clusterDomain: cluster.local

# Further settings of the brokers, such as `log.retention.ms: 86400000`. Everybody who may read ConfigMaps sees them.
config: {}
# Environment variables of the brokers, as in a pod. A setting with a secret belongs here, with a secretKeyRef.
env: []

# The object store for tiered topics (docs/guide/tiered-storage.md).
remoteStorage:
  # s3://BUCKET/PATH, gs://BUCKET/PATH or az://CONTAINER/PATH. Empty: none.
  url: ""
  # Name of a Secret whose keys become environment variables, such as AWS_ACCESS_KEY_ID, AWS_REGION and AWS_ENDPOINT_URL.
  secret: ""
  # Name of a ServiceAccount to which the cloud gives an identity, instead of keys.
  serviceAccount: ""
# Flags of `ringlog restore`, for `helm template --set` alone: see "Restore a cluster" in docs/guide/kubernetes.md.
restore: []

# The pod's request and limit of memory follow from these values, by the formula of docs/guide/memory.md. The defaults give
# 3 GiB.
resources:
  # Threads that serve partitions and clients.
  shards: 2
  # The setting memory.bytes.
  memoryMiB: 2048
  # The most replicas of partitions that one broker will have.
  replicas: 4096
  # Added to the formula, for the kernel's buffers of thousands of busy connections.
  extraMiB: 0
  # Empty: one core for each shard.
  cpuRequest: ""
  # Empty: no limit. A broker that is throttled delays its heartbeats too.
  cpuLimit: ""

storage:
  # The number of volumes of each broker. To change it later, see "Several volumes" in docs/guide/kubernetes.md.
  volumes: 1
  # The size of each volume. To raise it later, see "Grow the volumes" in docs/guide/kubernetes.md.
  size: 100Gi
  # Empty: the default class.
  className: ""

# Name of a Secret whose key `peer.secret` has at least 32 characters. The brokers recognise each other by it.
# Empty: the chart creates a Secret, and keeps its value in upgrades. Tools that only render the chart, such as
# `helm template` and Argo CD, can't keep the value, so name a Secret for them.
peerSecret: ""

tls:
  # Name of a Secret with `tls.crt`, `tls.key` and `ca.crt`, as cert-manager writes it. With it, all clients must use TLS.
  secret: ""
  # Whether the brokers use this certificate among each other too.
  peers: false

sasl:
  # Name of a Secret with a key for each user, whose value is the password. With it, all clients must log in.
  secret: ""
  # The users that each starting broker creates, or whose passwords it sets again.
  users: [admin]
  # Users who may do everything. The others need ACLs. Commands in a pod log in as the first that is also in `users`.
  superUsers: [admin]

# Confluent's schema registry API on port 8081 of each broker, for clients in Kubernetes. It has the TLS, the users and the ACLs
# of the brokers. With sasl.secret it needs tls.secret.
schemaRegistry: false

# Access from outside of the Kubernetes cluster, by one Service for each broker, and one for the first connection.
outside:
  # NodePort or LoadBalancer. Empty: no access.
  type: ""
  # NodePort: the port of broker 0, a multiple of ten. There is room for ten brokers.
  firstNodePort: 30090
  # NodePort: the port for the first connection, on any machine. 0: the one below firstNodePort.
  bootstrapNodePort: 0
  # NodePort: a name or an address that leads to any machine. Empty: the IPv4 address of each broker's own machine.
  host: ""
  # LoadBalancer: clients begin at NAME.DOMAIN:9094, and reach a broker at POD.DOMAIN:9094.
  domain: ""
  annotations: {}
  # LoadBalancer: the networks that may connect. Empty: all.
  sourceRanges: []
  # Must be true for outside access without sasl.secret.
  withoutLogin: false

# Only the brokers may connect to their peer port. It needs a network plugin that enforces policies.
networkPolicy:
  enabled: true
  # Who may connect to port 9092, as in `from` of a NetworkPolicy. The default is the release's namespace,
  # [{namespaceSelector: {}}] is all pods, and [] is nobody.
  clients: [{podSelector: {}}]
  # Who may connect to port 9644, for metrics and the console. Probes and `kubectl port-forward` need no entry.
  operators: [{podSelector: {}}]

# These need the Prometheus Operator.
monitoring:
  serviceMonitor: false
  # The alerts cover all Ringlog clusters that a Prometheus scrapes, so one release with them is enough.
  alerts: false
  # The labels by which your Prometheus selects both.
  labels: {}
  interval: 30s
  # With sasl.secret: name of a Secret with `username` and `password` of a user who may describe everything. It needs
  # tls.secret. The alternative is `admin.metrics.public: true` in `config`.
  loginSecret: ""

# The default seccomp profile of container runtimes forbids io_uring, so the brokers use epoll.
ioUring:
  # Runs the brokers under a profile that allows io_uring. A broker then doesn't start without io_uring.
  enabled: false
  # The file of the profile, relative to profileFolder.
  profile: ringlog.json
  # Whether a DaemonSet copies the profile to the machines. It mounts a folder of the host.
  installProfile: true
  profileFolder: /var/lib/kubelet/seccomp
  installerImage: busybox:1.37

restarts:
  # How long a broker must have been ready before its pod counts as ready, and the next one may go. A pod returns with
  # a new address, so this should cover the time for which DNS and clients keep the old one.
  minReadySeconds: 30
  # How long a pod that is deleted goes on while the quorum or a partition needs its broker. 0: it stops at once.
  waitSeconds: 3600
  # Lets `helm upgrade` begin to replace pods although one isn't ready.
  despiteUnready: false

# Whether evictions, as by `kubectl drain`, take only one broker at a time.
disruptionBudget: true
# required: each broker gets a machine of its own. preferred: brokers share machines if there are too few.
antiAffinity: required
# Each broker's rack is the zone of its machine, which needs Kubernetes 1.35, and the brokers spread evenly over the
# zones. required: a broker waits for a machine in the right zone. preferred: it takes any. ignored: no racks either.
zones: preferred
# As in a pod.
nodeSelector: {}
tolerations: []
topologySpreadConstraints: []
priorityClassName: ""
podAnnotations: {}
podLabels: {}
