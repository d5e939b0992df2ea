# The defaults give the same objects as k8s/overlays/production. Their names are fixed, so a Kubernetes namespace holds
# one mesh. k8s/README.md describes the secrets that the pods need.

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
shards: 2
# Request and limit of each pod. The node takes 75 % of it for data.
memory: 4Gi

# A disk for each pod. Kubernetes rejects a change of these values after the installation.
persistence:
  enabled: true
  size: 20Gi
  # Empty: the cluster's default.
  storageClass: ""

# true: the pods need three zones, and each node learns its zone. false: the scheduler only prefers to spread them.
requireZones: true

# true: Kubernetes replaces no pod after a change. k8s/rollout does, and only while all nodes are up and in sync.
guardedRollout: false

# Only pods with the label meshwork-client: "true", and Prometheus, reach the nodes.
networkPolicy:
  enabled: true

# Port 6379 for Redis clients, with TLS and passwords. Needs the secret meshwork-tokens.
redis:
  enabled: false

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

# Settings of the nodes by section, such as {log: {level: debug}}. See docs/reference/configuration.md.
settings: {}
# The [[namespace]] tables of the nodes, such as [{name: sessions, ttl_default: 3600000}].
namespaces: []

podAnnotations: {}
nodeSelector: {}
tolerations: []
priorityClassName: ""
