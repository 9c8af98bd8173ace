# Users of a cluster `secured` that has authorization, and listeners for SCRAM and for certificates.
# With a generated password. The Secret `shop` has it, and a complete `client.properties`.
apiVersion: chronik.io/v1alpha1
kind: ChronikUser
metadata:
  name: shop
spec:
  clusterRef:
    name: secured
  authentication:
    type: scram-sha-512
  acls:
    - resource: {type: topic, name: orders}
      operations: [Read, Write]
    - resource: {type: group, name: shop-, patternType: prefix}
      operations: [Read]
  quotas:
    producerByteRate: 10485760
---
# With a certificate. It may read all topics but one.
apiVersion: chronik.io/v1alpha1
kind: ChronikUser
metadata:
  name: archive
spec:
  clusterRef:
    name: secured
  authentication:
    type: tls
  acls:
    - resource: {type: topic, name: "*"}
      operations: [Read]
    - resource: {type: topic, name: salaries}
      operations: [All]
      type: deny
    - resource: {type: group, name: archive}
      operations: [Read]
---
# Only rights, for the name in an OAuth token.
apiVersion: chronik.io/v1alpha1
kind: ChronikUser
metadata:
  name: monitor
spec:
  clusterRef:
    name: secured
  userName: monitor@example.com
  acls:
    - resource: {type: cluster}
      operations: [Describe, DescribeConfigs]
      host: 10.0.0.0/8
---
# A Kafka Streams application with the id `tally`, which reads `orders` and writes `totals`.
apiVersion: chronik.io/v1alpha1
kind: ChronikUser
metadata:
  name: tally
spec:
  clusterRef:
    name: secured
  authentication:
    type: tls
  acls:
    - resource: {type: group, name: tally}
      operations: [Read]
    - resource: {type: topic, name: orders}
      operations: [Read]
    - resource: {type: topic, name: totals}
      operations: [Write]
    - resource: {type: topic, name: tally-, patternType: prefix}
      operations: [Create, Read, Write, Delete]
    - resource: {type: transactionalId, name: tally-, patternType: prefix}
      operations: [Write]
