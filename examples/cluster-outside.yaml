# A cluster with a listener for clients outside Kubernetes, through a node port for each broker. Replace the host name,
# or remove hostTemplate: a broker then advertises the external address of its node or, if there is none, the internal
# one.
apiVersion: chronik.io/v1alpha1
kind: ChronikCluster
metadata:
  name: outside
spec:
  pools:
    - name: main
      replicas: 3
      # Lets brokers share a node if there are fewer than three. Remove this line in production.
      antiAffinity: Preferred
      storage:
        size: 10Gi
  listeners:
    - name: internal
      port: 9092
      type: internal
    - name: external
      port: 9094
      type: nodeport
      # These names may lead to any node, but the brokers do not see the addresses of their clients. If you need those,
      # add `externalTrafficPolicy: Local`, and let each name lead to its broker's node.
      hostTemplate: kafka-{brokerId}.example.com
      # Bootstrap server: kafka-0.example.com:32094. Without the port numbers, Kubernetes assigns ports.
      bootstrapNodePort: 32094
      # The brokers have the ports 32100, 32101 and 32102.
      firstNodePort: 32100
