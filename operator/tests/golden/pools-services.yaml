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
    - name: cloud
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
    annotations:
      example.org/hostname: kafka.example.org
    labels:
      app.kubernetes.io/component: broker
      app.kubernetes.io/instance: demo
      app.kubernetes.io/managed-by: chronik-operator
      app.kubernetes.io/name: chronik
      chronik.io/cluster: demo
    name: demo-cloud-bootstrap
    namespace: shop
    ownerReferences:
    - apiVersion: chronik.io/v1alpha1
      controller: true
      kind: ChronikCluster
      name: demo
      uid: 11111111-2222-3333-4444-555555555555
  spec:
    loadBalancerClass: example.org/internal
    loadBalancerSourceRanges:
    - 10.0.0.0/8
    ports:
    - name: cloud
      port: 9094
      protocol: TCP
      targetPort: 9094
    selector:
      app.kubernetes.io/instance: demo
      app.kubernetes.io/name: chronik
      chronik.io/cluster: demo
    type: LoadBalancer
- apiVersion: v1
  kind: Service
  metadata:
    annotations:
      example.org/hostname: kafka-0.example.org
    labels:
      app.kubernetes.io/component: broker
      app.kubernetes.io/instance: demo
      app.kubernetes.io/managed-by: chronik-operator
      app.kubernetes.io/name: chronik
      chronik.io/cluster: demo
    name: demo-cloud-0
    namespace: shop
    ownerReferences:
    - apiVersion: chronik.io/v1alpha1
      controller: true
      kind: ChronikCluster
      name: demo
      uid: 11111111-2222-3333-4444-555555555555
  spec:
    externalTrafficPolicy: Local
    loadBalancerClass: example.org/internal
    loadBalancerSourceRanges:
    - 10.0.0.0/8
    ports:
    - name: cloud
      port: 9094
      protocol: TCP
      targetPort: 9094
    publishNotReadyAddresses: true
    selector:
      app.kubernetes.io/instance: demo
      app.kubernetes.io/name: chronik
      chronik.io/cluster: demo
      statefulset.kubernetes.io/pod-name: demo-voters-0
    type: LoadBalancer
- apiVersion: v1
  kind: Service
  metadata:
    annotations:
      example.org/hostname: kafka-100.example.org
    labels:
      app.kubernetes.io/component: broker
      app.kubernetes.io/instance: demo
      app.kubernetes.io/managed-by: chronik-operator
      app.kubernetes.io/name: chronik
      chronik.io/cluster: demo
    name: demo-cloud-100
    namespace: shop
    ownerReferences:
    - apiVersion: chronik.io/v1alpha1
      controller: true
      kind: ChronikCluster
      name: demo
      uid: 11111111-2222-3333-4444-555555555555
  spec:
    externalTrafficPolicy: Local
    loadBalancerClass: example.org/internal
    loadBalancerSourceRanges:
    - 10.0.0.0/8
    ports:
    - name: cloud
      port: 9094
      protocol: TCP
      targetPort: 9094
    publishNotReadyAddresses: true
    selector:
      app.kubernetes.io/instance: demo
      app.kubernetes.io/name: chronik
      chronik.io/cluster: demo
      statefulset.kubernetes.io/pod-name: demo-nvme-100
    type: LoadBalancer
