# docs/kubernetes.md shows these values in use.

image:
  # Built from packaging/Containerfile.
  repository: ringlog
  # Empty: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of Secrets for the registry.
  pullSecrets: []

# The node ID of a broker is the number of its pod, from 0 on. Drain a broker before you lower this value.
brokers: 3
# The first brokers are also the voters of the metadata quorum. Never change this value after the installation.
coordinators: 3
# 22 characters: openssl rand 16 | basenc --base64url | tr -d =
# Empty: derived from the namespace and the name of the release. The volumes belong to one ID.
clusterId: ""
# The domain of the Kubernetes cluster.
clusterDomain: cluster.local

# Further settings of the brokers, such as `log.retention.ms: 86400000`. Everybody who may read ConfigMaps sees them.
config: {}
# Environment variables of the brokers, as in a pod. A setting with a secret belongs here, with a secretKeyRef.
env: []

# The pod's request and limit of memory follow from these values, by the formula of docs/memory.md. The defaults give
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
  size: 100Gi
  # Empty: the default class.
  className: ""

# Name of a Secret whose key `peer.secret` has at least 32 characters. The brokers recognise each other by it.
# Empty: the chart creates a Secret, and keeps its value in upgrades. Tools that only render the chart, such as
# `helm template` and Argo CD, can't keep the value, so name a Secret for them.
peerSecret: ""

tls:
  # Name of a Secret with `tls.crt` and `tls.key`, as cert-manager writes it. With it, all clients must use TLS.
  secret: ""
  # Whether the brokers use this certificate among each other too. The Secret then needs `ca.crt`.
  peers: false

sasl:
  # Name of a Secret with a key for each user, whose value is the password. With it, all clients must log in.
  secret: ""
  # The users that each starting broker creates, or whose passwords it sets again.
  users: [admin]
  # Users who may do everything. The others need ACLs.
  superUsers: [admin]

# Access from outside of the Kubernetes cluster, by one Service for each broker.
outside:
  # NodePort or LoadBalancer. Empty: no access.
  type: ""
  # NodePort: the port of broker 0, a multiple of ten. There is room for ten brokers.
  firstNodePort: 30090
  # NodePort: a name or an address that leads to any machine. Empty: the IPv4 address of each broker's own machine.
  host: ""
  # LoadBalancer: clients reach a broker at POD.DOMAIN:9094.
  domain: ""
  annotations: {}
  # LoadBalancer: the networks that may connect. Empty: all.
  sourceRanges: []
  # Must be true for outside access without sasl.secret.
  withoutLogin: false

# These need the Prometheus Operator.
monitoring:
  serviceMonitor: false
  # The alerts cover all Ringlog clusters that a Prometheus scrapes, so one release with them is enough.
  alerts: false
  # The labels by which your Prometheus selects both.
  labels: {}
  interval: 30s
  # With sasl.secret: name of a Secret with `username` and `password` of a user who may describe the cluster. It needs
  # tls.secret with `ca.crt`. The alternative is `admin.metrics.public: true` in `config`.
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

# Whether evictions, as by `kubectl drain`, take only one broker at a time.
disruptionBudget: true
# required: each broker gets a machine of its own. preferred: brokers share machines if there are too few.
antiAffinity: required
# As in a pod.
nodeSelector: {}
tolerations: []
topologySpreadConstraints: []
priorityClassName: ""
podAnnotations: {}
podLabels: {}
