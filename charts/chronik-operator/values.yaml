# -- Replaces the chart name in object names.
nameOverride: ""
# -- Replaces the full object name. Default: the release name, followed by the chart name unless that is part of it.
fullnameOverride: ""
# -- Extra labels for every object of this chart.
commonLabels: {}

image:
  # -- Operator image.
  repository: localhost/chronik-operator
  # -- Image tag.
  tag: dev
  # -- Image digest (`sha256:…`). Takes precedence over the tag.
  digest: ""
  # -- Image pull policy: Always, IfNotPresent or Never.
  pullPolicy: IfNotPresent
# -- Image pull secrets for the operator, in the release namespace, as `- name: SECRET`.
imagePullSecrets: []

brokerImage:
  # -- Default broker image, for ChronikClusters that do not set `spec.image`.
  repository: localhost/chronik-broker
  # -- Image tag.
  tag: dev
  # -- Image digest (`sha256:…`). Takes precedence over the tag.
  digest: ""

# -- Namespaces that the operator watches. Empty: all namespaces. If set, the operator gets Roles in those namespaces
# (which must exist). Its cluster-wide permissions are then limited to reading nodes, storage classes, namespaces, its
# own CRDs and ChronikClusters, to updating the status of ChronikClusters, and to updating ChronikTopics, ChronikUsers and
# ChronikLinks, so that it can remove their finalizers when a namespace is deleted.
watchNamespaces: []
# -- DNS domain of the Kubernetes cluster. Default: the operator detects it.
clusterDomain: ""
# -- Number of operator replicas. One is the leader, the others are on standby.
replicaCount: 1
# -- Name of the Lease used for leader election.
leaseName: chronik-operator
# -- Interval in seconds at which every object is reconciled even if nothing has changed.
resyncSeconds: 30
# -- Log filter, in the syntax of `RUST_LOG`: `info`, or `info,chronik_operator=debug`.
log: info

crds:
  # -- Install and upgrade the CRDs with this chart. They are kept when the chart is uninstalled.
  install: true
rbac:
  # -- Create the RBAC roles and bindings.
  create: true
serviceAccount:
  # -- Create the operator's ServiceAccount.
  create: true
  # -- Name of the ServiceAccount. Default: the full object name. Required if `create` is false.
  name: ""
  # -- Annotations for the ServiceAccount.
  annotations: {}

# -- Resource requests and limits of the operator's container.
resources:
  requests:
    cpu: 10m
    memory: 64Mi
  limits:
    memory: 256Mi
# -- Extra labels for the operator's pods.
podLabels: {}
# -- Annotations for the operator's pods.
podAnnotations: {}
# -- Security context of the operator's pods, in addition to `runAsNonRoot` and the default seccomp profile. If not
# empty, it replaces user and group 10001, which are also left out on OpenShift.
podSecurityContext: {}
# -- Node selector of the operator's pods.
nodeSelector: {}
# -- Tolerations of the operator's pods.
tolerations: []
# -- Affinity of the operator's pods.
affinity: {}
# -- PriorityClass of the operator's pods.
priorityClassName: ""

metrics:
  service:
    # -- Create a Service for the operator's `/metrics` endpoint.
    enabled: true
    # -- Port of the Service.
    port: 8080
    # -- Annotations for the Service.
    annotations: {}
  serviceMonitor:
    # -- Create ServiceMonitors for the operator and the brokers. Requires the CRDs of the Prometheus operator.
    enabled: false
    # -- Scrape interval.
    interval: 30s
    # -- Scrape timeout.
    scrapeTimeout: 10s
    # -- Extra labels, for a Prometheus that selects ServiceMonitors by label.
    labels: {}
  podMonitor:
    # -- Create PodMonitors instead of ServiceMonitors. They need no Service, and give the same labels to alerts and dashboard.
    enabled: false
    # -- Scrape interval.
    interval: 30s
    # -- Scrape timeout.
    scrapeTimeout: 10s
    # -- Extra labels, for a Prometheus that selects PodMonitors by label.
    labels: {}
  prometheusRule:
    # -- Create a PrometheusRule with alerts. Requires the CRDs of the Prometheus operator.
    enabled: false
    # -- Extra labels, for a Prometheus that selects rules by label.
    labels: {}
    # -- Threshold of the alert ChronikFlushSlow: 99th percentile of the flush time, in seconds.
    flushSeconds: 0.1
    # -- Threshold of the alert ChronikConsumerLag: age of the oldest record that a group has not committed, in seconds.
    lagSeconds: 600
    # -- Threshold of the alert ChronikDiskAlmostFull: free space, in percent.
    diskFreePercent: 10
    # -- Threshold of the alert ChronikCertificateExpiring: days until a certificate expires.
    certificateDays: 14
    # -- Threshold of the alert ChronikBalanceAdviceWaiting: how long balancing has advised moves while none was running, in seconds.
    adviceSeconds: 3600
  dashboard:
    # -- Create a ConfigMap with a Grafana dashboard.
    enabled: false
    # -- Labels by which the Grafana sidecar finds dashboards.
    labels:
      grafana_dashboard: "1"
    # -- Annotations for the ConfigMap, such as the target folder of the sidecar.
    annotations: {}

# The default seccomp profile of newer container runtimes blocks io_uring. This DaemonSet copies a profile that allows
# it to every node. It needs a hostPath volume, which the pod security standard `restricted` forbids, so it runs in a
# namespace of its own.
seccompInstaller:
  # -- Install a seccomp profile that allows io_uring on the nodes.
  enabled: false
  # -- Namespace of the DaemonSet. Must differ from the release namespace.
  namespace: chronik-seccomp
  # -- Create that namespace, labelled to allow pods with hostPath volumes.
  createNamespace: true
  # -- Seccomp directory of the kubelet on the nodes.
  hostDirectory: /var/lib/kubelet/seccomp
  # -- Path of the profile in that directory. ChronikClusters refer to it in `io.seccompProfile.localhostProfile`.
  profile: chronik/io-uring.json
  # -- Image pull secrets for the operator image, in the DaemonSet's namespace.
  imagePullSecrets: []
  # -- Node selector of the DaemonSet.
  nodeSelector:
    kubernetes.io/os: linux
  # -- Tolerations of the DaemonSet.
  tolerations: []
