- apiVersion: v1
  kind: Service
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
    clusterIP: None
    ports:
    - name: internal
      port: 9092
      protocol: TCP
      targetPort: 9092
    - name: outside
      port: 9094
      protocol: TCP
      targetPort: 9094
    - name: admin
      port: 9644
      protocol: TCP
      targetPort: 9644
    publishNotReadyAddresses: true
    selector:
      app.kubernetes.io/instance: demo
      app.kubernetes.io/name: chronik
      chronik.io/cluster: demo
- apiVersion: v1
  kind: Service
  metadata:
    labels:
      app.kubernetes.io/component: broker
      app.kubernetes.io/instance: demo
      app.kubernetes.io/managed-by: chronik-operator
      app.kubernetes.io/name: chronik
      chronik.io/cluster: demo
    name: demo-bootstrap
    namespace: shop
    ownerReferences:
    - apiVersion: chronik.io/v1alpha1
      controller: true
      kind: ChronikCluster
      name: demo
      uid: 11111111-2222-3333-4444-555555555555
  spec:
    ports:
    - name: internal
      port: 9092
      protocol: TCP
      targetPort: 9092
    selector:
      app.kubernetes.io/instance: demo
      app.kubernetes.io/name: chronik
      chronik.io/cluster: demo
    type: ClusterIP
- apiVersion: v1
  kind: Service
  metadata:
    labels:
      app.kubernetes.io/component: broker
      app.kubernetes.io/instance: demo
      app.kubernetes.io/managed-by: chronik-operator
      app.kubernetes.io/name: chronik
      chronik.io/cluster: demo
    name: demo-outside-bootstrap
    namespace: shop
    ownerReferences:
    - apiVersion: chronik.io/v1alpha1
      controller: true
      kind: ChronikCluster
      name: demo
      uid: 11111111-2222-3333-4444-555555555555
  spec:
    ports:
    - name: outside
      nodePort: 31000
      port: 9094
      protocol: TCP
      targetPort: 9094
    selector:
      app.kubernetes.io/instance: demo
      app.kubernetes.io/name: chronik
      chronik.io/cluster: demo
    type: NodePort
- apiVersion: v1
  kind: Service
  metadata:
    labels:
      app.kubernetes.io/component: broker
      app.kubernetes.io/instance: demo
      app.kubernetes.io/managed-by: chronik-operator
      app.kubernetes.io/name: chronik
      chronik.io/cluster: demo
    name: demo-outside-10
    namespace: shop
    ownerReferences:
    - apiVersion: chronik.io/v1alpha1
      controller: true
      kind: ChronikCluster
      name: demo
      uid: 11111111-2222-3333-4444-555555555555
  spec:
    externalTrafficPolicy: Cluster
    ports:
    - name: outside
      nodePort: 31010
      port: 9094
      protocol: TCP
      targetPort: 9094
    publishNotReadyAddresses: true
    selector:
      app.kubernetes.io/instance: demo
      app.kubernetes.io/name: chronik
      chronik.io/cluster: demo
      statefulset.kubernetes.io/pod-name: demo-nvme-10
    type: NodePort
