# The values of the oldest chart that can be upgraded (build 512d7ad). Never add to this file.
name: ""
labels: {}
annotations: {}
image:
  repository: ""
  tag: dev
  digest: ""
  pullPolicy: ""
imagePullSecrets: []
pool:
  name: main
  firstBrokerId: 0
  replicas: 1
  resources:
    requests:
      cpu: 250m
      memory: 512Mi
    limits:
      memory: 2Gi
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""
  podLabels: {}
  podAnnotations: {}
  terminationGracePeriodSeconds: 120
storage:
  storageClassName: ""
  size: 10Gi
  walVolume:
    enabled: false
    storageClassName: ""
    size: 2Gi
io:
  engine: Auto
  seccompProfile:
    type: RuntimeDefault
    localhostProfile: ""
walProfiles: {}
defaultWalProfile: ""
listeners:
  - name: internal
    port: 9092
    type: internal
config: {}
rollout:
  unavoidable: Proceed
paused: false
restart: {}
deletionPolicy: Retain
networkPolicy:
  enabled: true
  metricsFrom: {}
topics: {}
test:
  enabled: true
  image: ""
  seconds: 3
  timeoutSeconds: 300
