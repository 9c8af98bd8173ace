apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  labels:
    app.kubernetes.io/component: broker
    app.kubernetes.io/instance: demo
    app.kubernetes.io/managed-by: chronik-operator
    app.kubernetes.io/name: chronik
    chronik.io/cluster: demo
  name: demo-brokers
  namespace: shop
  ownerReferences:
  - apiVersion: chronik.io/v1alpha1
    controller: true
    kind: ChronikCluster
    name: demo
    uid: 11111111-2222-3333-4444-555555555555
spec:
  ingress:
  - ports:
    - port: 9092
      protocol: TCP
  - ports:
    - port: 9094
      protocol: TCP
  - ports:
    - port: 9095
      protocol: TCP
  - from:
    - namespaceSelector:
        matchLabels:
          kubernetes.io/metadata.name: chronik-system
    - podSelector:
        matchLabels:
          app.kubernetes.io/instance: demo
          app.kubernetes.io/name: chronik
          chronik.io/cluster: demo
    ports:
    - port: 9646
      protocol: TCP
  - from:
    - namespaceSelector:
        matchLabels:
          kubernetes.io/metadata.name: chronik-system
    - namespaceSelector: {}
    - podSelector:
        matchLabels:
          app.kubernetes.io/instance: demo
          app.kubernetes.io/name: chronik
          chronik.io/cluster: demo
    ports:
    - port: 9644
      protocol: TCP
  - from:
    - podSelector:
        matchLabels:
          app.kubernetes.io/instance: demo
          app.kubernetes.io/name: chronik
          chronik.io/cluster: demo
    ports:
    - port: 9645
      protocol: TCP
  podSelector:
    matchLabels:
      app.kubernetes.io/instance: demo
      app.kubernetes.io/name: chronik
      chronik.io/cluster: demo
  policyTypes:
  - Ingress
