# The image of the `tenure` command. Required.
image: ""
# Names of the Secrets that give access to your registry.
imagePullSecrets: []
# The storage class of all volumes. If it is empty, they use the default. It cannot be changed.
storageClass: ""
# Where members may run, and likewise servers:
#   nodes      They are spread evenly over the nodes that `nodeSelector` selects. A pod whose node
#              is drained waits for it or for a new node. Tainted nodes count too, such as those of
#              the control plane. If there is one, each pod needs an untainted node of its own.
#   zones      The same, and also evenly over zones.
#   preferred  They share a node if no other is available, and stay there. Losing that node can stop
#              writes.
spread: nodes

# These apply to every pod, including those of Jobs.
nodeSelector: {}
tolerations: []
priorityClassName: ""
podAnnotations: {}
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  seccompProfile: { type: RuntimeDefault }

members:
  # Size of the Tenure cluster. Changing it later is a procedure of its own.
  replicas: 3
  # Size of each member's volume. To enlarge it later, edit the claims instead.
  storage: 2Gi
  # Set no CPU limit, because throttling delays heartbeats and causes elections.
  resources:
    requests: { cpu: 100m, memory: 256Mi }
  # Whether a member may start with an empty volume.
  dataDirCreate: true

redis:
  # The image of Redis or Valkey with the module. If it is empty, only the members are installed.
  image: ""
  # Name of the replica group, which Sentinel clients use as the master name. It cannot be changed.
  group: cache
  # Number of servers, including the primary.
  replicas: 3
  # A primary that is silent for this long is replaced.
  leaseTtlSeconds: 5
  # So is one that runs but cannot serve for this long. A slower command or script blocks Redis for
  # that long, and therefore causes a failover.
  failureTimeoutSeconds: 5
  # Size of each server's volume. To enlarge it later, edit the claims instead.
  storage: 2Gi
  # Leave room for the copy of the data that a rewrite of the append-only file needs.
  resources:
    requests: { cpu: 100m, memory: 256Mi }
  # Further lines of redis.conf. The image's own modules, such as JSON, need `loadmodule` here.
  config: ""

# The containers that run only scripts: the Jobs, the admin pod and the servers' sidecar.
scripts:
  # A ResourceQuota rejects a pod unless each of its containers has what the quota counts.
  resources:
    requests: { cpu: 20m, memory: 32Mi }
    limits: { memory: 1Gi }

certificates:
  # Client certificates to issue. `orders: [orders-0, orders-1]` puts two of them into the Secret
  # RELEASE-client-orders.
  clients: {}
  # An upgrade renews the generated certificates that expire within this time.
  renewBeforeDays: 365

# Your own Secrets, which the chart never changes. It generates those that are left empty.
existingSecrets:
  # ca.pem and ca.key. Not needed if you supply all certificates.
  ca: ""
  # ca.pem, and POD.pem and POD.key for each pod RELEASE-member-N.
  member: ""
  # The same for each pod RELEASE-redis-N, with client certificates.
  redis: ""
  # ca.pem, and the client certificate admin.pem with admin.key.
  admin: ""
  # redis-password, replication-password and metrics-token, which needs 16 bytes or more.
  passwords: ""
