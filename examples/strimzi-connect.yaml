# Kafka Connect for the cluster in cluster-secured.yaml, run by Strimzi 1.2.0, which you install first.
# See docs/kubernetes/ecosystem.md.
apiVersion: chronik.io/v1alpha1
kind: ChronikUser
metadata:
  name: connect
spec:
  clusterRef:
    name: secured
  authentication:
    type: scram-sha-512
  acls:
    - resource: {type: group, name: connect}
      operations: [Read]
    # With DescribeConfigs, a starting worker checks that its topics are compacted.
    - resource: {type: topic, name: connect-configs}
      operations: [Create, Read, Write, DescribeConfigs]
    - resource: {type: topic, name: connect-offsets}
      operations: [Create, Read, Write, DescribeConfigs]
    - resource: {type: topic, name: connect-status}
      operations: [Create, Read, Write, DescribeConfigs]
    # Connectors log in as this user too. For a source that writes to `lines`, add:
    # - resource: {type: topic, name: lines}
    #   operations: [Write]
    # For a sink with the name `file-out` that reads `lines`, add:
    # - resource: {type: topic, name: lines}
    #   operations: [Read]
    # - resource: {type: group, name: connect-file-out}
    #   operations: [Read]
---
apiVersion: kafka.strimzi.io/v1
kind: KafkaConnect
metadata:
  name: workers
  annotations:
    # Connectors are declared as KafkaConnector objects. Strimzi then also closes the REST port with a NetworkPolicy.
    strimzi.io/use-connector-resources: "true"
spec:
  # Strimzi chooses its image by this version of Kafka. For connectors, add `build`, `plugins` or your own `image`.
  version: 4.3.1
  replicas: 1
  bootstrapServers: secured-bootstrap:9092
  tls:
    trustedCertificates:
      - {secretName: connect, certificate: ca.crt}
  authentication:
    type: scram-sha-512
    username: connect
    passwordSecret: {secretName: connect, password: password}
  groupId: connect
  configStorageTopic: connect-configs
  offsetStorageTopic: connect-offsets
  statusStorageTopic: connect-status
  config:
    # The cluster's default number of replicas.
    config.storage.replication.factor: -1
    offset.storage.replication.factor: -1
    status.storage.replication.factor: -1
  resources:
    requests: {cpu: 100m, memory: 1Gi}
    limits: {memory: 1Gi}
  template:
    pod:
      securityContext:
        runAsNonRoot: true
        seccompProfile: {type: RuntimeDefault}
    connectContainer:
      securityContext:
        allowPrivilegeEscalation: false
        capabilities: {drop: [ALL]}
