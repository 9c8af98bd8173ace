# Three nodes with four NVMe disks each, and one broker on each disk. No partition and no quorum has two members on one node.
# The StorageClass must offer each disk as a volume of its own: see cluster-local-nvme.yaml.
apiVersion: chronik.io/v1alpha1
kind: ChronikCluster
metadata:
  name: dense
spec:
  pools:
    - name: main
      replicas: 12
      brokersPerNode: 4
      # A quarter of what a node can spare.
      resources:
        requests:
          cpu: "4"
          memory: 8Gi
      storage:
        storageClassName: local-nvme
        size: 1500Gi
  config:
    chronik.worker.threads: "4"
