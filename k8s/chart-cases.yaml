# Cases for chart_checks.py.

# A second mesh. k8s/validate also checks that its objects fit each other, and that a node knows its settings.
# `expected` gives parts of objects; `pod` and `node` stand for the StatefulSet's pod and its first container.
second:
  values:
    fullnameOverride: jobs
    secrets: {create: true}
    redis: {enabled: true, durable: true}
    certManager: {enabled: true}
    monitoring: {enabled: true}
    namespaces: [{name: db0, ack: fsync, regions: [us]}, {name: db1}]
    tier: {size: 100Gi, writePerDay: 1TiB, volume: {emptyDir: {}}}
    encryption: {enabled: true}
    regions:
      us: &region
        seeds: ["us.example:9000"]
        ca: &ca "-----BEGIN CERTIFICATE-----\nAA==\n-----END CERTIFICATE-----\n"
        peers: &peers [{ipBlock: {cidr: 10.8.0.0/16}}]
    regionService: {enabled: true, annotations: {lb: udp}}
    service: {type: LoadBalancer, annotations: {lb: internal}, nodePort: 30379, loadBalancerSourceRanges: [10.0.0.0/8]}
    serviceAccount: {create: true, annotations: {role: cache}}
    commonLabels: {team: web}
  expected:
    config:
      cluster: {name: jobs}
      namespace: [{name: db0, ack: fsync, eviction: none}, {name: db1}]
      region: [{name: us, cluster: jobs, seeds: ["us.example:9000"], ca: /etc/meshwork/config/region-us.pem}]
    ConfigMap/jobs-config: {data: {region-us.pem: *ca}}
    pod:
      serviceAccountName: jobs
      volumes: [{name: tier, emptyDir: {}}, {secret: {secretName: jobs-keys}}, {secret: {secretName: jobs-tls}}]
    node:
      env:
        - {name: MESHWORK_RESP__DATABASES, value: db0}
        - {name: MESHWORK_TIER__SIZE, value: 100Gi}
        - {name: MESHWORK_TIER__WRITE_PER_DAY, value: 1TiB}
        - {name: MESHWORK_TIER__DIR, value: /var/lib/meshwork-tier/default.$(MESHWORK_NODE__NAME)}
        - {name: MESHWORK_ENCRYPTION__KEYS, value: /etc/meshwork/keys/keys}
      volumeMounts: [{name: tier, mountPath: /var/lib/meshwork-tier}, {name: keys, mountPath: /etc/meshwork/keys}]
    NetworkPolicy/jobs:
      spec:
        ingress: [{from: *peers, ports: [{protocol: UDP, port: 7400, endPort: 7463}]}]
        egress: [{to: *peers, ports: [{protocol: UDP, port: 7400}, {protocol: UDP, port: 9000, endPort: 9063}]}]
    Job/jobs-secrets:
      spec: {template: {spec: {serviceAccountName: jobs-secrets, containers: [{args: [jobs, --password]}]}}}
    Service/jobs-regions: {metadata: {annotations: {lb: udp}}}
    Service/jobs-redis:
      metadata: {annotations: {lb: internal}}
      spec: {type: LoadBalancer, ports: [{nodePort: 30379}], loadBalancerSourceRanges: [10.0.0.0/8]}
    ServiceAccount/jobs: {metadata: {annotations: {role: cache}}}
    ServiceMonitor/jobs: {spec: {endpoints: [{relabelings: [{replacement: $1/jobs/meshwork}]}]}}
    Pod/jobs-test-status:
      metadata: {labels: {meshwork-client: "true"}, annotations: {helm.sh/hook: test}}
      spec: {containers: [{env: [{value: "jobs-0.jobs:7400,jobs-1.jobs:7400,jobs-2.jobs:7400"}, {value: /tls/tls.key}]}]}

# Values that depart from the rules of checks.py. An expected null means that the field is absent.
overrides:
  values:
    resources: {requests: {cpu: 500m}, limits: {cpu: 1, memory: 1Gi}}
    secrets: {tls: a, admin: b, tokens: c, metrics: d, keys: e, tlsFormat: kubernetes}
    encryption: {enabled: true}
    monitoring: {enabled: true, rules: false, dashboards: false}
    networkPolicy: {extraIngress: &ingress [{from: *peers}], extraEgress: &egress [{ports: [{port: 443}]}]}
    openShift: true
    podSecurityContext: {fsGroup: 1000660000}
    securityContext: {readOnlyRootFilesystem: false}
    serviceAccount: {name: own, automount: true}
    podLabels: {cost: shop}
    affinity: &affinity
      nodeAffinity: {preferredDuringSchedulingIgnoredDuringExecution: [{weight: 1, preference: {}}]}
    topologySpreadConstraints: [{maxSkew: 2, topologyKey: rack, whenUnsatisfiable: ScheduleAnyway}]
    startupProbe: {failureThreshold: 600}
    livenessProbe: {timeoutSeconds: 9}
    readinessProbe: {initialDelaySeconds: 3}
    terminationGracePeriodSeconds: 90
    env: [{name: TZ, value: UTC}]
    envFrom: &from [{configMapRef: {name: own}}]
    extraVolumes: [{name: scratch, emptyDir: {}}]
    extraVolumeMounts: &mounts [{name: scratch, mountPath: /scratch}]
    initContainers: &init [{name: first, image: "first:1"}]
    extraContainers: &sidecars [{name: exporter, image: "exporter:1"}]
  expected:
    StatefulSet/meshwork:
      metadata: {annotations: {meshwork/admin-secret: b}}
      spec: {selector: {matchLabels: {cost: null}}, template: {metadata: {labels: {cost: shop}}}}
    pod:
      securityContext: &context {runAsUser: null, runAsNonRoot: true, fsGroup: 1000660000}
      serviceAccountName: own
      automountServiceAccountToken: true
      affinity: *affinity
      topologySpreadConstraints: [{topologyKey: rack, labelSelector: {matchLabels: {app.kubernetes.io/name: meshwork}}}]
      terminationGracePeriodSeconds: 86490
      initContainers: *init
      containers: *sidecars
      volumes: [{name: scratch}, {secret: {secretName: a}}, {secret: {secretName: c}}, {secret: {secretName: e}}]
    node:
      resources: {requests: {cpu: 500m, memory: 1Gi}, limits: {cpu: 1, memory: 1Gi}}
      securityContext: {readOnlyRootFilesystem: false, allowPrivilegeEscalation: false}
      env: [{name: TZ}, {name: MESHWORK_NODE__SHARDS, value: "2"}, {value: /etc/meshwork/tls/tls.crt}]
      envFrom: *from
      volumeMounts: *mounts
      startupProbe: {failureThreshold: 600, periodSeconds: 5}
      livenessProbe: {timeoutSeconds: 9, terminationGracePeriodSeconds: 90}
      readinessProbe: {initialDelaySeconds: 3}
    NetworkPolicy/meshwork: {spec: {ingress: *ingress, egress: *egress}}
    ServiceMonitor/meshwork: {spec: {endpoints: [{authorization: {credentials: {name: d}}}]}}
    ServiceAccount/own: null
    RoleBinding/meshwork-scale: {subjects: [{name: own}]}
    PrometheusRule/meshwork: null
    ConfigMap/meshwork-dashboards: null
    Pod/meshwork-test-set:
      spec:
        securityContext: *context
        affinity: *affinity
        containers: [{args: ["r=1,w=3,strict"], resources: {limits: {cpu: 1}}}]
        volumes: [{secret: {secretName: b}}]

# A new release on one small machine.
new:
  values:
    legacyDefaults: false
    redis: {allowPlaintext: true}
    secrets: {hosts: [redis.example]}
  expected:
    Service/meshwork-redis: {}
    pod:
      affinity: {podAntiAffinity: {requiredDuringSchedulingIgnoredDuringExecution: null}}
      topologySpreadConstraints:
        - {topologyKey: topology.kubernetes.io/zone, whenUnsatisfiable: ScheduleAnyway}
        - {topologyKey: kubernetes.io/hostname, whenUnsatisfiable: DoNotSchedule, minDomains: null}
      volumes: [{name: podinfo}]
    node:
      resources: {requests: {cpu: 100m, memory: 512Mi}}
      env:
        - {name: MESHWORK_NODE__SHARDS, value: "1"}
        - {name: MESHWORK_RESP__ALLOW_PLAINTEXT, value: "true"}
        - {name: MESHWORK_MEMORY__LIMIT, value: 50%}
        - {name: MESHWORK_CLUSTER__DEFAULT_DURABLE, value: "true"}
    Job/meshwork-secrets:
      metadata: {annotations: {helm.sh/hook: "pre-install,pre-upgrade"}}
      spec:
        template:
          metadata: {labels: {app.kubernetes.io/name: null}}
          spec:
            securityContext: {runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}
            containers:
              - securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
                args:
                  - --cluster=meshwork
                  - "--host=meshwork-redis,meshwork-redis.default,meshwork-redis.default.svc,\
                    meshwork-redis.default.svc.cluster.local,meshwork-http,redis.example"

# Values of a new release, the secrets that its Job may read, and a part of its notes.
jobs:
  - [{}, [ca, tls, admin, password, tokens], "-- redis-cli -h meshwork-redis --tls --cacert /tls/ca.pem\n"]
  - [{redis: {allowPlaintext: true}}, [ca, tls, admin, password, tokens], "-- redis-cli -h meshwork-redis\n"]
  - [{}, [ca, tls, admin, password, tokens], "512Mi of memory.\nThis release has the small sizes for a trial."]
  - [{memory: 4Gi}, [ca, tls, admin, password, tokens], "4Gi of memory.\nThe pods need"]
  - [{}, [ca, tls, admin, password, tokens], keeps database 0 on disk]
  - [{pureCache: true}, [ca, tls, admin, password, tokens], keeps database 0 only in memory]
  - [{redis: {enabled: false}}, [ca, tls, admin], The Redis port is closed]
  - [{certManager: {enabled: true}}, [password, tokens], '"key":"ca.crt"']
  - [{secrets: {tls: own}}, [password, tokens], '"secretName":"own"']
  - [{secrets: {tokens: own}}, [ca, tls, admin], --askpass]
  - [{secrets: {create: false}}, [], need your secret "meshwork-tls"]

# The first release of the chart. Installed releases depend on these facts, so never edit them.
released:
  defaults:
    image: {repository: meshwork, tag: "", pullPolicy: ""}
    imagePullSecrets: []
    replicas: 3
    shards: 2
    memory: 4Gi
    persistence: {enabled: true, size: 20Gi, storageClass: ""}
    requireZones: true
    guardedRollout: false
    networkPolicy: {enabled: true}
    redis: {enabled: false}
    certManager: {enabled: false, dnsNames: []}
    monitoring: {enabled: false, labels: {}}
    settings: {}
    namespaces: []
    podAnnotations: {}
    nodeSelector: {}
    tolerations: []
    priorityClassName: ""
  objects: [ConfigMap/meshwork-config, NetworkPolicy/meshwork, PodDisruptionBudget/meshwork, Service/meshwork, StatefulSet/meshwork]
  immutable:
    serviceName: meshwork
    podManagementPolicy: Parallel
    selector: {matchLabels: {app.kubernetes.io/name: meshwork}}
    volumeClaimTemplates:
      - apiVersion: v1
        kind: PersistentVolumeClaim
        metadata: {name: data}
        spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 20Gi}}}
  expected:
    config: {cluster: {name: meshwork}, resp: null}
    pod: {volumes: [{secret: {secretName: meshwork-tls}}]}
    node: {env: [{name: MESHWORK_NODE__DATA_DIR, value: /var/lib/meshwork/node}]}

# Bad values, by the advice that their error must give.
rejected:
  Use up to 52 lowercase: {fullnameOverride: My_Cache}
  Remove that label: {podLabels: {app.kubernetes.io/name: other}}
  change settings of the node: {env: [{name: MESHWORK_NODE__NAME, value: a}]}
  Choose another name: {extraVolumes: [{name: data}]}
  Choose another path: {extraVolumeMounts: [{name: tls, mountPath: /var/lib/meshwork}]}
  initContainers has "meshwork": {initContainers: [{name: meshwork, image: a}]}
  Add it to extraVolumes: {extraVolumeMounts: [{name: a, mountPath: /a}]}
  Lower resources.requests.cpu: {resources: {limits: {cpu: 1500m}}}
  raise resources.limits.memory: {resources: {requests: {memory: 5G}}}
  Set redis.enabled=true: {service: {type: NodePort}}
  set service.type=LoadBalancer: {service: {nodePort: 30379}}
  Set persistence.enabled=true.: {redis: {durable: true}, persistence: {enabled: false}}
  Remove pureCache or redis.durable: {redis: {durable: true}, pureCache: true}
  Put db0 first: {redis: {durable: true}, settings: {resp: {databases: [a, db0]}}}
  Set its ack to log: {redis: {durable: true}, namespaces: [{name: db0, ack: mem}]}
  or remove redis.allowPlaintext: {redis: {enabled: false, allowPlaintext: true}}
  or into certManager.dnsNames: {secrets: {create: true, hosts: [a]}, certManager: {enabled: true}}
  Set tier.size: {tier: {writePerDay: 1Ti}}
  below 4Mi for each shard: {tier: {size: 7Mi}}
  Use an `ephemeral` volume: {tier: {size: 1Gi, volume: {persistentVolumeClaim: {claimName: a}}}}
  or tier.volume: {tier: {size: 1Gi}, persistence: {enabled: false}}
  Lower it, or set tier.volume: {tier: {size: 20GiB}}
  Remove one of them: {tier: {size: 1Gi}, settings: {tier: {size: 2Gi}}}
  Set encryption.enabled=true: {secrets: {keys: a}}
  --set-file regions.us.ca=FILE: {regions: {us: {<<: *region, ca: ca.pem}}}
  Give only that region's ca.pem: {regions: {us: {<<: *region, ca: PRIVATE KEY}}}
  Write HOST:PORT: {regions: {us: {<<: *region, seeds: [us.example]}}}
  Set regions.us.peers: {regions: {us: {<<: *region, peers: []}}}
