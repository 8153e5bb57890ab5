# See docs/operating/kubernetes.md. `zones` and one of the `fuse` settings are required.

# Three values of the node label topology.kubernetes.io/zone. Each zone runs two storage pods.
# Do not change or reorder them after the installation.
zones: []

# How database and replica pods get /dev/fuse. Storage pods do not need it.
fuse:
  # The extended resource of a device plugin that provides /dev/fuse. The containers then keep only
  # the capability SYS_ADMIN, for fusermount3.
  resource: ""
  # Without a device plugin: run these containers privileged.
  privileged: false

image:
  # Built from operations/Containerfile.
  repository: quorate
  # The default is the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of Secrets.
  pullSecrets: []

# The Secret with the certificates, the password and the status token. The default is the release's
# name.
secret: ""

# The volume ID, of up to 16 hexadecimal digits. The default is random. Under `helm template`, it
# follows from the names of the namespace and the release.
volume: ""

clusterDomain: cluster.local

# The Services for the primary and the replicas.
service:
  type: ClusterIP
  annotations: {}

# Has the Prometheus Operator scrape the pods, with the status token.
podMonitor:
  enabled: false
  # Those that the Prometheus resource's `podMonitorSelector` asks for.
  labels: {}

clients:
  # Names and addresses for the server certificate, in addition to those of the Services.
  names: []
  # Address ranges to admit and to refuse. An empty `allow` admits every address.
  allow: []
  deny: []

# The continuous backup. It is off without a `url`.
backup:
  # s3://BUCKET/PREFIX
  url: ""
  # The URL of an S3-compatible server, unless it is AWS.
  endpoint: ""
  region: ""
  retention: 7d
  # A Secret with the credentials file as `credentials`, and the encryption key as `key`.
  secret: ""
  encrypted: true

# The backup from which a new release is restored, with the server and the Secret of `backup`.
restore:
  url: ""
  # A time or an LSN, or a named snapshot. The default is the newest state.
  to: ""
  snapshot: ""

# Six pods with one storage node each. Each holds the whole volume.
storage:
  # `backtrack_window_lsns` and `memory_mib` of quorate.toml. 0 keeps the default.
  backtrackWindowLsns: 0
  memoryMib: 0
  # After this long without a storage pod, its node moves to the other pod of the zone. Lower it only
  # if each claim and memory limit has room for two nodes.
  replaceAfter: 365d
  size: 100Gi
  storageClass: ""
  resources:
    requests: { cpu: "1", memory: 2Gi }
    limits: { memory: 2Gi }
  nodeSelector: {}
  tolerations: []

# The primary and its standbys. PostgreSQL's caches are sized from the memory limit.
database:
  count: 2
  # Stops PostgreSQL after this long without a connection, such as "5m". The pods keep running.
  pauseAfter: ""
  # Without a backup, one storage pod keeps the history for backtracks. These limit its age, such
  # as "6h", and its size, such as "5GB". A window of "0s" turns it off.
  backtrackWindow: ""
  backtrackBudget: ""
  # Creates no database, and waits for `quorate region add`.
  secondary: false
  # PostgreSQL's size within the pod's limits: "2cpu,3GB", or a range "0.5cpu,1GB..2cpu,3GB".
  instanceSize: ""
  # For the server log and the pod's state. The database is on the storage pods.
  size: 10Gi
  storageClass: ""
  resources:
    requests: { cpu: "2", memory: 4Gi }
    limits: { memory: 4Gi }
  nodeSelector: {}
  tolerations: []

# Pods with one read replica each.
replica:
  # As database.instanceSize, which is the default.
  instanceSize: ""
  # The number of replica servers by load, such as "1..3". Further servers run in the existing
  # database and replica pods.
  autoscale: ""
  count: 1
  # Up to this number, a change of `count` restarts no other pod.
  reserved: 4
  # Whether a replica pod may run the primary while no database pod is reachable.
  promotable: true
  size: 10Gi
  storageClass: ""
  resources:
    requests: { cpu: "2", memory: 4Gi }
    limits: { memory: 4Gi }
  nodeSelector: {}
  tolerations: []

# Time for the primary's shutdown checkpoint. Kubernetes then kills the pod even if it is making
# progress. That loses no commit, but empties unlogged tables.
terminationGracePeriodSeconds: 300
