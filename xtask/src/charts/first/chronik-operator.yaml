# The values of the oldest chart that can be upgraded (build 512d7ad). Never add to this file.
nameOverride: ""
fullnameOverride: ""
commonLabels: {}
image:
  repository: localhost/chronik-operator
  tag: dev
  digest: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []
brokerImage:
  repository: localhost/chronik-broker
  tag: dev
  digest: ""
watchNamespaces: []
clusterDomain: cluster.local
replicaCount: 1
leaseName: chronik-operator
resyncSeconds: 30
log: info
crds:
  install: true
rbac:
  create: true
serviceAccount:
  create: true
  name: ""
  annotations: {}
resources:
  requests:
    cpu: 10m
    memory: 64Mi
  limits:
    memory: 256Mi
podLabels: {}
podAnnotations: {}
nodeSelector: {}
tolerations: []
affinity: {}
priorityClassName: ""
metrics:
  service:
    enabled: true
    port: 8080
    annotations: {}
  serviceMonitor:
    enabled: false
    interval: 30s
    scrapeTimeout: 10s
    labels: {}
  prometheusRule:
    enabled: false
    labels: {}
    flushSeconds: 0.1
  dashboard:
    enabled: false
    labels:
      grafana_dashboard: "1"
    annotations: {}
seccompInstaller:
  enabled: false
  namespace: chronik-seccomp
  createNamespace: true
  hostDirectory: /var/lib/kubelet/seccomp
  profile: chronik/io-uring.json
  imagePullSecrets: []
  nodeSelector:
    kubernetes.io/os: linux
  tolerations: []
