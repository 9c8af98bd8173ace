# Three brokers on local NVMe disks, with statically provisioned volumes. Replace the node names and the paths. The
# directory of a local volume must exist on the node. Use a separate disk or partition for each volume.
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: local-nvme
provisioner: kubernetes.io/no-provisioner
# Bind the volume only after the pod has been scheduled. Otherwise the volume may be on a node where the pod cannot run.
volumeBindingMode: WaitForFirstConsumer
reclaimPolicy: Retain
---
apiVersion: v1
kind: PersistentVolume
metadata:
  name: nvme-node-1-data
spec:
  capacity:
    storage: 800Gi
  accessModes: [ReadWriteOnce]
  persistentVolumeReclaimPolicy: Retain
  storageClassName: local-nvme
  volumeMode: Filesystem
  local:
    path: /mnt/nvme0/chronik
  nodeAffinity:
    required:
      nodeSelectorTerms:
        - matchExpressions:
            - key: kubernetes.io/hostname
              operator: In
              values: [node-1]
---
# A separate disk for the write-ahead log, so that its flushes do not wait for reads and writes of segments.
apiVersion: v1
kind: PersistentVolume
metadata:
  name: nvme-node-1-wal
spec:
  capacity:
    storage: 50Gi
  accessModes: [ReadWriteOnce]
  persistentVolumeReclaimPolicy: Retain
  storageClassName: local-nvme
  volumeMode: Filesystem
  local:
    path: /mnt/nvme1/chronik-wal
  nodeAffinity:
    required:
      nodeSelectorTerms:
        - matchExpressions:
            - key: kubernetes.io/hostname
              operator: In
              values: [node-1]
---
apiVersion: v1
kind: PersistentVolume
metadata:
  name: nvme-node-2-data
spec:
  capacity:
    storage: 800Gi
  accessModes: [ReadWriteOnce]
  persistentVolumeReclaimPolicy: Retain
  storageClassName: local-nvme
  volumeMode: Filesystem
  local:
    path: /mnt/nvme0/chronik
  nodeAffinity:
    required:
      nodeSelectorTerms:
        - matchExpressions:
            - key: kubernetes.io/hostname
              operator: In
              values: [node-2]
---
apiVersion: v1
kind: PersistentVolume
metadata:
  name: nvme-node-2-wal
spec:
  capacity:
    storage: 50Gi
  accessModes: [ReadWriteOnce]
  persistentVolumeReclaimPolicy: Retain
  storageClassName: local-nvme
  volumeMode: Filesystem
  local:
    path: /mnt/nvme1/chronik-wal
  nodeAffinity:
    required:
      nodeSelectorTerms:
        - matchExpressions:
            - key: kubernetes.io/hostname
              operator: In
              values: [node-2]
---
apiVersion: v1
kind: PersistentVolume
metadata:
  name: nvme-node-3-data
spec:
  capacity:
    storage: 800Gi
  accessModes: [ReadWriteOnce]
  persistentVolumeReclaimPolicy: Retain
  storageClassName: local-nvme
  volumeMode: Filesystem
  local:
    path: /mnt/nvme0/chronik
  nodeAffinity:
    required:
      nodeSelectorTerms:
        - matchExpressions:
            - key: kubernetes.io/hostname
              operator: In
              values: [node-3]
---
apiVersion: v1
kind: PersistentVolume
metadata:
  name: nvme-node-3-wal
spec:
  capacity:
    storage: 50Gi
  accessModes: [ReadWriteOnce]
  persistentVolumeReclaimPolicy: Retain
  storageClassName: local-nvme
  volumeMode: Filesystem
  local:
    path: /mnt/nvme1/chronik-wal
  nodeAffinity:
    required:
      nodeSelectorTerms:
        - matchExpressions:
            - key: kubernetes.io/hostname
              operator: In
              values: [node-3]
---
apiVersion: chronik.io/v1alpha1
kind: ChronikCluster
metadata:
  name: fast
spec:
  pools:
    - name: main
      replicas: 3
      resources:
        requests:
          cpu: "2"
          memory: 4Gi
        limits:
          memory: 8Gi
      storage:
        storageClassName: local-nvme
        # Kubernetes binds each claim to the smallest volume that is large enough.
        size: 500Gi
        walVolume:
          storageClassName: local-nvme
          size: 40Gi
      nodeSelector:
        kubernetes.io/os: linux
  config:
    # Maximum size of the write-ahead log. It must fit into walVolume.
    chronik.wal.size.bytes: "8589934592"
    chronik.tail.cache.bytes: "1073741824"
