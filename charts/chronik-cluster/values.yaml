# -- Name of the ChronikCluster. Default: the release name.
name: ""
# -- Extra labels for every object of this chart.
labels: {}
# -- Annotations for the ChronikCluster.
annotations: {}

image:
  # -- Broker image. Empty: the operator's default broker image.
  repository: ""
  # -- Image tag.
  tag: dev
  # -- Image digest (`sha256:…`). Takes precedence over the tag.
  digest: ""
  # -- Image pull policy: Always, IfNotPresent or Never. Default: Kubernetes' default.
  pullPolicy: ""
# -- Image pull secrets, in the release namespace, as `- name: SECRET`.
imagePullSecrets: []

pool:
  # -- Name of the broker pool. Immutable.
  name: main
  # -- Broker id of the first broker in the pool. Immutable.
  firstBrokerId: 0
  # -- Number of brokers. New brokers get their share of the partitions. With a smaller number, the brokers with the highest ids
  # are decommissioned, and their volumes are deleted.
  replicas: 1
  # -- Roles of the pool's brokers: `broker` (hold partitions), `controller` (may vote in the metadata quorum). Default: both. Immutable.
  roles: []
  # -- Resource requests and limits of a broker.
  resources:
    requests:
      cpu: 250m
      memory: 512Mi
    limits:
      memory: 2Gi
  # -- Node selector of the broker pods.
  nodeSelector: {}
  # -- Tolerations of the broker pods.
  tolerations: []
  # -- Whether brokers must run on different nodes (Required), or only should (Preferred). Default: Required.
  antiAffinity: ""
  # -- For nodes with several disks: the most brokers of this pool on one node. With 0, `antiAffinity` decides.
  brokersPerNode: 0
  # -- Affinity of the broker pods, in addition to `antiAffinity`.
  affinity: {}
  # -- How the broker pods are spread, for example over zones. Without a `labelSelector`, the pods of this pool count.
  topologySpreadConstraints: []
  # -- Additions to the broker pods: `env`, `volumes`, `volumeMounts`, `sidecars`, `initContainers`, `dnsPolicy`, `dnsConfig`,
  # `schedulerName`, `securityContext`, `containerSecurityContext`, and the timing of `livenessProbe` and `readinessProbe`. On OpenShift, set `securityContext: {}`.
  podTemplate: {}
  # -- PriorityClass of the broker pods.
  priorityClassName: ""
  # -- Extra labels for the broker pods.
  podLabels: {}
  # -- Annotations for the broker pods.
  podAnnotations: {}
  # -- Seconds that a broker has to shut down before it is killed.
  terminationGracePeriodSeconds: 120

storage:
  # -- StorageClass of the volumes. Default: the default StorageClass. Immutable once the volumes exist.
  storageClassName: ""
  # -- Size of a broker's volume. Can be increased if the StorageClass allows volume expansion. Can be lowered only while the
  # volumes have not been expanded to this size.
  size: 10Gi
  # -- `labels` and `annotations` of the PersistentVolumeClaims.
  claimMetadata: {}
  # -- The disks end with their nodes, as local NVMe disks do in a cloud: replace them when a node is drained or deleted.
  disposable: false
  walVolume:
    # -- Put the write-ahead log on a separate volume. Immutable.
    enabled: false
    # -- StorageClass of the WAL volume. Default: the default StorageClass. Immutable once the volume exists.
    storageClassName: ""
    # -- Size of the WAL volume.
    size: 2Gi
    # -- `labels` and `annotations` of the WAL volume's PersistentVolumeClaims.
    claimMetadata: {}

# -- More pools, by name. Fields are those of the ChronikCluster's `spec.pools`; `firstBrokerId` and `storage.size` are
# required. They inherit nothing from `pool` and `storage`.
extraPools: {}

# -- The node label whose value is a broker's rack. Default: `topology.kubernetes.io/zone`.
rackLabel: ""
# -- Log level of the brokers, optionally followed by levels for single modules (`warn,MODULE=debug`). Default: `info`.
logLevel: ""
# -- Annotations for the brokers' ServiceAccount. A change restarts the brokers.
serviceAccountAnnotations: {}
# -- `labels` and `annotations` of all Secrets that the operator creates for the cluster.
secretMetadata: {}

io:
  # -- Use of io_uring: Auto (if the kernel and the container allow it), Required or Disabled.
  engine: Auto
  seccompProfile:
    # -- Type of the pods' seccomp profile: RuntimeDefault or Localhost.
    type: RuntimeDefault
    # -- For type Localhost: path of the profile in the kubelet's seccomp directory on every node.
    localhostProfile: ""

# -- WAL profiles by name: new ones, or changes to the built-in `low`, `medium`, `high` and `ultra`. Applied without a
# restart.
walProfiles: {}
# -- WAL profile of topics that do not set one. Applied without a restart. Default: `high`.
defaultWalProfile: ""
# -- Balancing of disks and traffic: Disabled, Advise, or Auto, which also starts the moves. Applied without a restart. Default: Advise.
balance: ""

# -- Listeners for Kafka clients. At least one must be of type `internal`; the other types are `nodeport`, `loadbalancer`,
# `clusterip`, `tlsroute`, `ingress` and `route`. Further fields: `tls`, `authentication`, `bootstrapHost`, `parentRefs`, `ingressClassName`,
# `hostTemplate`, `portTemplate`, `bootstrapNodePort`, `firstNodePort`, `externalTrafficPolicy`,
# `bootstrapAnnotations`, `brokerAnnotations`, `loadBalancerClass`, `loadBalancerSourceRanges`, `networkPolicyPeers`.
listeners:
  - name: internal
    port: 9092
    type: internal
# -- IP family policy of all Services: SingleStack, PreferDualStack or RequireDualStack. Default: SingleStack.
ipFamilyPolicy: ""
# -- IP families of all Services, such as `[IPv6, IPv4]`. The first one cannot change. Default: Kubernetes' own first family.
ipFamilies: []
# -- Enables ACLs if not empty: `{type: acl, superUsers: ["User:admin"]}`.
authorization: {}
# -- Settings of the certificates that the operator issues: `validityDays`, `keyOverlapSeconds`.
certificates: {}

# -- Enables the tier, an object store for older records and backups, if not empty: `{url: "s3://bucket/prefix", secretName: keys, allTopics: true}`.
# Further fields: `identity`, `endpoint`, `region`, `pathStyle`, `azureAccount`, `caSecretName`.
tier: {}
# -- The id of a cluster in the tier, from which this one is restored when it is installed.
restoreFrom: ""
# -- Restores the newest backup at or before this time, such as `2026-11-23T15:04:05Z`.
restoreAt: ""
# -- If this release was already restored from `restoreFrom`: whether to restore the `Newest` successor of that cluster, or the `Exact` id. Without `restoreFrom`, `Newest` restores the newest backup of this release, if there is one.
restoreChoice: ""

# -- Broker settings, Kafka's and Chronik's own. Live settings are applied without a restart, all others
# restart the brokers.
config: {}

rollout:
  # -- What to do if a restart makes partitions unavailable whatever the order of restarts: Proceed or Wait.
  unavoidable: Proceed
  # -- When running brokers may be restarted for a change, in UTC: `- {days: [Sat, Sun], start: "22:00", end: "04:00"}`.
  # Default: at any time.
  maintenanceWindows: []
# -- What happens to a broker whose volumes were on a lost node: whether to `replace` the volumes (default: true), `after` what time (`10m`),
# and whether also for a cluster's only broker (`allowUnreplicatedLoss`: false). The last also lets a cluster that has lost all its
# disks start again, empty and with a new id.
onNodeLost: {}
disruptionBudget:
  # -- Create a PodDisruptionBudget. Without it, node drains evict brokers even if that makes partitions unavailable.
  enabled: true
# -- Keep the feature level after an upgrade, so that the brokers can go back to the previous release. Otherwise it rises after a day.
holdFeatureLevel: false
# -- Pause reconciliation: the operator only maintains the status, addresses, certificates and the disruption budget.
paused: false
# -- Request to restart brokers: `requestedAt` (a new time is a new request), `brokerIds`, `force`.
restart: {}
# -- What happens to the PersistentVolumeClaims when the cluster is deleted: Retain or Delete.
deletionPolicy: Retain

networkPolicy:
  # -- Create a NetworkPolicy for the brokers.
  enabled: true
  # -- Labels of the namespaces whose pods may reach the metrics port. Default: all namespaces.
  metricsFrom: {}

# -- Topics, by name. The name also becomes part of the ChronikTopic's name. Fields are those of its `spec`:
# `topicName`, `partitions`, `replicas`, `minInSyncReplicas`, `walProfile`, `tiered`, `leaderRacks`, `config`, `deletionPolicy`,
# `deletionProtection`, `adoptionPolicy`.
topics: {}

# -- Users, by name. The ChronikUser and its Secret are named `CLUSTER-NAME`. Fields are those of its `spec`: `userName`,
# `authentication`, `secretMetadata`, `acls`, `quotas`.
users: {}

test:
  # -- Enable `helm test`.
  enabled: true
  # -- Image of the test pods. Default: `image` of this chart or, if not set, `localhost/chronik-broker:dev`.
  image: ""
  # -- A Secret with a `client.properties` for the first internal listener, such as a ChronikUser's. Its user must be allowed
  # all operations on topics. Without this Secret, there is no test if that listener is secured or ACLs are on.
  userSecret: ""
  # -- Seconds during which the test writes records.
  seconds: 3
  # -- Timeout of each test pod, in seconds.
  timeoutSeconds: 300
