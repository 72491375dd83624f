# docs/kubernetes.md explains how these work together.

image:
  # Required: where you pushed the image of the repository's Dockerfile.
  repository: ""
  # Default: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of Secrets.
  pullSecrets: []

# Nodes. Change it with `helm upgrade`, which adds and removes members, and not with `kubectl scale`.
replicas: 3

# Node settings of docs/reference/configuration.md, nested or with dots, such as `kafka.auto_create_topics: true`.
settings: {}
# Further variables of the nodes, as in a container's `env`.
env: []
# Further Secrets of the nodes. Each is mounted at /secrets/NAME, for settings that name a file.
secrets: []

# Each node's volume. Kubernetes refuses to change these after the installation.
storage:
  size: 50Gi
  # Default: the cluster's default class.
  className: ""

resources:
  requests: {cpu: 500m, memory: 2Gi}
  limits: {memory: 2Gi}
# Of the jobs that change members, create users and take backups.
jobResources:
  requests: {cpu: 50m, memory: 128Mi}
  limits: {memory: 1Gi}

# How long a pod that is told to stop waits until the other nodes can do without it.
safeStopSeconds: 120

# DoNotSchedule insists on an even spread, ScheduleAnyway prefers it. Both let nodes share a worker, whose loss may then be that of a
# majority. OnePerWorker is only for hosts.
spread:
  hosts: OnePerWorker
  zones: ScheduleAnyway
# These two apply to the jobs too.
nodeSelector: {}
tolerations: []
# These two only to the nodes.
affinity: {}
priorityClassName: ""
# These three to the nodes and the backup job, as for a cloud role.
podLabels: {}
podAnnotations: {}
serviceAccountAnnotations: {}
# The image's user. Set the three ids to null where the platform assigns them.
podSecurityContext:
  runAsUser: 7460
  runAsGroup: 7460
  fsGroup: 7460
  fsGroupChangePolicy: OnRootMismatch
  runAsNonRoot: true
  seccompProfile: {type: RuntimeDefault}
clusterDomain: cluster.local

# Allows a cluster without both tls.secret and auth.adminSecret, in which any pod that reaches the nodes can read and change everything.
insecure: false

tls:
  # A Secret with tls.crt, tls.key and ca.crt, for all nodes. Turns TLS on.
  secret: ""
  # Has cert-manager fill that Secret, for example {kind: Issuer, name: imprint-ca}.
  issuerRef: {}
  # The same for the port between nodes, if it is to have a CA of its own.
  peerSecret: ""
  peerIssuerRef: {}

auth:
  # A Secret with the key `password`, for the user admin. Turns authentication on.
  adminSecret: ""
  # Users to create. Each Secret has `username` and, unless the user has a client certificate, `password`.
  # A grant is the arguments of `imprint acl grant USER`.
  #   - secret: billing
  #     grants: ["read --topic orders.* --group billing"]
  users: []

# Topics to create, grow and configure. Nothing here deletes a record, and what an item does not name stays as it is.
# `config` takes the topic settings of docs/reference/topic-settings.md and Kafka's topic configs.
#   - {name: orders, partitions: 6, replicas: 3, config: {retention.ms: 7d, protected: true}}
topics: []

# Sections of docs/cluster-file.md, which `imprint apply` adds and changes. It removes nothing. Users with a password belong in `auth.users`.
#   tenants: [{prefix: billing-, max_bytes: 500GiB}]
#   quotas: [{user: billing, write: 10MiB}]
clusterFile: {}

# Serves the schema registry on port 8081 of the Service.
schemaRegistry: false

# A Service for each node, for clients outside Kubernetes.
external:
  # LoadBalancer, NodePort, or ClusterIP behind a gateway of yours. Default: none.
  type: ""
  # The host that a node advertises, with {id} for its id. With NodePort the default is its worker's IP address.
  host: ""
  # The ports that nodes advertise and their Services have. With NodePort, node N has this port plus N. 0 leaves the protocol out.
  kafkaPort: 9094
  grpcPort: 0
  # Of each Service, also with {id}.
  annotations: {}
  # Who may reach a load balancer, as CIDR ranges.
  sourceRanges: []
  # Allows these Services without TLS and authentication.
  insecure: false

monitoring:
  # For the Prometheus Operator.
  serviceMonitor: false
  interval: 15s
  rules: false
  # Labels by which your Prometheus selects those two.
  labels: {}
  # A ConfigMap for Grafana's sidecar.
  dashboard: false
  # With authentication: a Secret with `username` and `password`. The chart creates that user.
  userSecret: ""

backup:
  # In cron's syntax. Turns the job on.
  schedule: ""
  # Either a URL with s3://, az:// or gs://, or the name of a PersistentVolumeClaim of yours.
  url: ""
  claim: ""
  # A Secret with AWS_*, AZURE_* or GOOGLE_* variables.
  envSecret: ""
  # Flags of `imprint backup`. With `--keep N` older backups are deleted.
  args: []
  # With authentication: a Secret with `username` and `password`. The chart creates that user.
  userSecret: ""
