# Links into a cluster `first`. See docs/kubernetes/links.md.
# From a Kafka of Strimzi, with the Secrets of a KafkaUser and of the cluster's authority as they are.
apiVersion: chronik.io/v1alpha1
kind: ChronikLink
metadata:
  name: from-kafka
spec:
  clusterRef:
    name: first
  source:
    bootstrapServers: my-kafka-kafka-bootstrap:9093
    secretName: link
    tls:
      caSecretName: my-kafka-cluster-ca-cert
  topics: "orders|payments-.*"
  throttleBytesPerSecond: 52428800
  # When the producers have stopped:
  # promotion: {}
---
# A standby of the ChronikCluster `secured`, with the Secret of a ChronikUser.
apiVersion: chronik.io/v1alpha1
kind: ChronikLink
metadata:
  name: standby
spec:
  clusterRef:
    name: first
  source:
    clusterRef:
      name: secured
    listener: certificates
    secretName: archive
  topics: ".*"
  excludeTopics: salaries
  # When `secured` is lost:
  # promotion: {force: true}
