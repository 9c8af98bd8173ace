logLevel: warn
serviceAccountAnnotations: {example.org/role: kafka}
disruptionBudget: {enabled: false}
pools:
  - name: voters
    roles: [controller]
    antiAffinity: Preferred
    storage: {size: 2Gi}
  - name: nvme
    firstBrokerId: 100
    roles: [broker]
    resources: {}
    storage: {size: 100Gi, walVolume: {size: 2Gi}}
    affinity:
      nodeAffinity:
        requiredDuringSchedulingIgnoredDuringExecution:
          nodeSelectorTerms: [matchExpressions: [{key: nvme, operator: Exists}]]
    topologySpreadConstraints:
      - {maxSkew: 1, topologyKey: topology.kubernetes.io/zone, whenUnsatisfiable: DoNotSchedule}
    podTemplate:
      env: [{name: RUST_BACKTRACE, value: "1"}]
      volumes: [{name: extra, configMap: {name: extra}}]
      volumeMounts: [{name: extra, mountPath: /extra}]
      securityContext: {fsGroup: 7}
      containerSecurityContext: {readOnlyRootFilesystem: false}
      livenessProbe: {failureThreshold: 30}
      readinessProbe: {initialDelaySeconds: 3}
listeners:
  - name: internal
    port: 9092
    networkPolicyPeers: [podSelector: {matchLabels: {app: shop}}]
  - name: cloud
    port: 9094
    type: loadbalancer
    loadBalancerClass: example.org/internal
    loadBalancerSourceRanges: [10.0.0.0/8]
    bootstrapAnnotations: {example.org/hostname: kafka.example.org}
    brokerAnnotations: {example.org/hostname: "kafka-{brokerId}.example.org"}
