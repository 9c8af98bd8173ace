# A cluster that clients outside Kubernetes reach through a Gateway of Gateway API, at kafka.example.com:443. Point all host
# names at the Gateway. It needs a listener that admits routes from this cluster's namespace, such as:
#
#   - name: kafka
#     port: 443
#     protocol: TLS
#     tls: {mode: Passthrough}
#     allowedRoutes:
#       namespaces:
#         from: Selector
#         selector: {matchLabels: {kubernetes.io/metadata.name: default}}
apiVersion: chronik.io/v1alpha1
kind: ChronikCluster
metadata:
  name: gateway
spec:
  pools:
    - name: main
      replicas: 3
      # Lets brokers share a node if there are fewer than three. Remove this line in production.
      antiAffinity: Preferred
      storage:
        size: 10Gi
  # IPv4 and IPv6, if Kubernetes has both.
  ipFamilyPolicy: PreferDualStack
  listeners:
    - name: internal
      port: 9092
      type: internal
    - name: external
      port: 9094
      type: tlsroute
      tls: true
      authentication: {type: scram-sha-512}
      bootstrapHost: kafka.example.com
      hostTemplate: kafka-{brokerId}.example.com
      parentRefs:
        - {name: public, namespace: gateways, sectionName: kafka}
