# A first cluster: three brokers on volumes of the default StorageClass. Bootstrap server for clients inside Kubernetes:
# `first-bootstrap.NAMESPACE.svc:9092`.
apiVersion: chronik.io/v1alpha1
kind: ChronikCluster
metadata:
  name: first
spec:
  pools:
    - name: main
      replicas: 3
      # Lets brokers share a node if there are fewer than three. Remove this line in production.
      antiAffinity: Preferred
      storage:
        size: 10Gi
