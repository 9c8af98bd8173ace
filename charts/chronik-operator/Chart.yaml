apiVersion: v2
name: chronik-operator
description: Kubernetes operator for Chronik, a Kafka-compatible broker. Manages brokers and topics through ChronikCluster and ChronikTopic resources.
type: application
version: 0.3.0
appVersion: 0.3.0
# `-0` admits versions such as v1.31.4-eks-2d5f260. 1.20.0 is not supported: it is what `helm template` assumes if Helm was
# built by plain `go build`, or is used as a library.
kubeVersion: ">=1.31.0-0 || 1.20.0"
keywords:
  - kafka
  - streaming
  - operator
annotations:
  artifacthub.io/license: Apache-2.0
