apiVersion: v1
kind: ServiceAccount
automountServiceAccountToken: false
metadata:
  annotations:
    example.org/role: kafka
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
