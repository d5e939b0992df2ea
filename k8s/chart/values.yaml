# Chooses the defaults of the values that are null below:
#                    false                  true (the chart 0.1.2, and k8s/overlays/production)
#   shards           1, with 100m of CPU    2
#   memory           512Mi                  4Gi
#   requireZones     false                  true
#   redis.enabled    true                   false
#   secrets.create   true                   false
# null: false for a new release, and an installed release keeps its choice.
# Argo CD and `helm template` cannot see what is installed, so null is true there. Set false for a new release.
legacyDefaults: null

# The name of the mesh: of its objects and pods, and the cluster in its certificates. Empty: meshwork.
# Each release in a namespace needs its own. It cannot change after the installation.
fullnameOverride: ""

image:
  # Build the image from k8s/Dockerfile, and push it to your registry.
  repository: meshwork
  # Empty: the chart's appVersion.
  tag: ""
  # Empty: the default of Kubernetes.
  pullPolicy: ""
imagePullSecrets: []

# Scale down with k8s/scale first. The chart rejects a number below that of the running StatefulSet.
replicas: 3
# CPUs that each pod requests. A node runs one shard, with one UDP port, for each.
shards: null
# Request and limit of each pod. The node takes 75 % of it for data, or 50 % with a disk and less than 1.5Gi.
memory: null
# Replaces single requests and limits, such as {requests: {cpu: 500m}, limits: {cpu: 2}}. It does not change `shards`.
resources: {}

# true: the databases of a new mesh are in memory, and evict any key when it is full.
pureCache: false

# A disk for each pod. Kubernetes rejects a change of these values after the installation.
persistence:
  enabled: true
  size: 20Gi
  # Empty: the cluster's default.
  storageClass: ""

# The SSD tier. See docs/operate/tier.md.
tier:
  # Disk space of each node for cold values, such as 10Gi. Empty: no tier.
  size: ""
  # Empty: the size.
  writePerDay: ""
  # A volume for the tier alone, such as {emptyDir: {}} or an `ephemeral` one. Empty: the disk of `persistence`.
  volume: {}

# Encryption at rest. Needs the secret meshwork-keys, with the file `keys`. Keep it on once the disks are encrypted.
encryption:
  enabled: false

# Other meshes to link with, by name. See docs/operate/regions.md.
#   us:
#     seeds: ["mesh.us.example:7400"]
#     ca: the text of its ca.pem, as from --set-file regions.us.ca=FILE
#     cluster: its cluster name; the default is that of this mesh
#     peers: [{ipBlock: {cidr: 10.8.0.0/16}}]   # for the network policy, in both directions
regions: {}
# A UDP load balancer for regions that cannot reach the pods. Also takes loadBalancerClass and loadBalancerSourceRanges.
regionService:
  enabled: false
  annotations: {}

# true: the pods need three zones. false: the scheduler only prefers separate zones.
requireZones: null
# Without requireZones. true: a machine gets a second pod only when all machines have one. false: that is a preference.
# null: true for a new release, and an installed release keeps its choice.
spreadOverMachines: null

# The longest time for which a deleted pod keeps running, to hand over its data or to wait until the others are in sync.
# 0: pods stop at once, and need no Role and no API server. Only k8s/scale and guardedRollout then keep the data.
stopTimeoutSeconds: 86400

# true: Kubernetes replaces no pod after a change. k8s/rollout does, and only while all nodes are up and in sync.
guardedRollout: false

# What a node does while it reaches too few others. serve: it answers from its own copies, which may be stale.
# unready: it leaves the Services, and fails PING. fence: it also refuses requests. See docs/operate/self-healing.md.
whenCutOff: serve

# hash: keys spread evenly. slots: Redis Cluster clients reach each key's owner in one hop, and plain clients get MOVED.
# It cannot change after the installation. See docs/start/redis-clients.md.
placement: hash

# The setting `reads` of the namespace `default` in a new mesh: quorum or leased. See docs/operate/namespaces.md.
# null: leased for a new release, and an installed release keeps its choice. With Argo CD and `helm template` it is quorum.
defaultReads: null

# Only pods with the label meshwork-client: "true", and Prometheus, reach the nodes.
networkPolicy:
  enabled: true
  # The addresses of the API server, such as [{ipBlock: {cidr: 10.0.0.1/32}}]. Empty: TCP 443, 6443 and 8443 of any host.
  apiServer: []
  # Further rules, as in a NetworkPolicy. Without them, sidecars reach only those ports and DNS.
  extraIngress: []
  extraEgress: []

# Port 6379 for Redis clients, with TLS and passwords.
redis:
  enabled: null
  # true: clients need no TLS. They still need a password, and tokens with the right `operate` are refused without TLS.
  allowPlaintext: false
  # true: database 0 is the namespace db0, which is on disk and never evicts. Existing keys do not move there.
  # null: a new mesh with `persistence` gets that, unless you set pureCache or list `default` in `namespaces`.
  durable: null

# The Service of the Redis port. Also takes nodePort, externalTrafficPolicy, loadBalancerClass and loadBalancerSourceRanges.
service:
  type: ClusterIP
  annotations: {}

secrets:
  # true: a Job makes the certificates and a Redis password if they are missing. It never changes a secret.
  create: null
  # Further host names and addresses for the nodes' certificate. They apply only when the Job makes it.
  hosts: []
  # Names of your own secrets, which the Job never makes. Empty: the mesh's name with this key, such as meshwork-tls.
  tls: ""
  admin: ""
  tokens: ""
  metrics: ""
  keys: ""
  # The files in `tls` and `admin`. meshwork: as `meshwork cert` names them. kubernetes: ca.crt, tls.crt and tls.key.
  tlsFormat: meshwork

# cert-manager makes and renews the secrets meshwork-tls and meshwork-admin.
certManager:
  enabled: false
  # Further names under which clients reach the nodes, such as meshwork-redis.cache.
  dnsNames: []

# Metrics, alerts and dashboards. Needs the Prometheus operator, and the secrets meshwork-tokens and meshwork-metrics.
monitoring:
  enabled: false
  # Labels by which your Prometheus selects objects, such as {release: kube-prometheus-stack}.
  labels: {}
  # The rules and dashboards cover all meshes of a Prometheus, so only one release needs them.
  rules: true
  dashboards: true

# Settings of the nodes by section, such as {log: {level: debug}}. See docs/reference/configuration.md.
settings: {}
# The [[namespace]] tables of the nodes, such as [{name: sessions, ttl_default: 3600000}].
namespaces: []

# Labels of all objects except the disks, and of the nodes' pods alone.
commonLabels: {}
podLabels: {}
podAnnotations: {}

nodeSelector: {}
tolerations: []
priorityClassName: ""
affinity: {}
# Replaces the constraints of requireZones. A constraint without a labelSelector selects the pods of this mesh.
topologySpreadConstraints: []

serviceAccount:
  create: false
  # Empty: the name of the mesh with `create`, else the default account.
  name: ""
  annotations: {}
  # Mounts the account's token, for sidecars. The nodes get their own, which may read the StatefulSet's scale.
  automount: false

# Replace single fields of the defaults: user and group 65532, a read-only root, and the Pod Security level "restricted".
podSecurityContext: {}
securityContext: {}
# true: the pods name no user or group, so that OpenShift can assign them, and may reach its DNS port 5353.
openShift: false

# Replace single times of a probe: initialDelaySeconds, periodSeconds, timeoutSeconds (5) and failureThreshold.
startupProbe: {}    # every 5 s, 60 failures
livenessProbe: {}   # every 10 s, 6 failures
readinessProbe: {}  # every 5 s, 2 failures
# The time for the stop itself, after stopTimeoutSeconds. Keep it 20 s above the setting node.drain.
terminationGracePeriodSeconds: 50

# Additions to the node's container, written as in a pod.
env: []
envFrom: []
extraVolumeMounts: []
# Additions to the pod.
extraVolumes: []
initContainers: []
extraContainers: []
