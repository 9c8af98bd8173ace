# Makes Rancher's local-path provisioner create the StorageClass local-nvme on the NVMe disk of each node, for
# docs/kubernetes/cloud.md. The path is that of EKS. On GKE, replace /mnt/k8s-disks/1 with
# /mnt/stateful_partition/kube-ephemeral-ssd, and for Karpenter's instanceStorePolicy RAID0 with /mnt/k8s-disks/0.
apiVersion: v1
kind: ConfigMap
metadata:
  name: local-path-config
  namespace: local-path-storage
data:
  config.json: |
    {"nodePathMap": [{"node": "DEFAULT_PATH_FOR_NON_LISTED_NODES", "paths": ["/mnt/k8s-disks/1/volumes"]}]}
  # Without this check, a volume would be on the boot disk if the NVMe disk is not mounted.
  setup: |
    #!/bin/sh
    set -eu
    device=$(awk -v dir="${VOL_DIR%/*}" '$2 == dir {device = $1} END {print device}' /proc/mounts)
    if ! echo "$device" | grep -Eq '^/dev/(md.+|nvme[0-9]+n[0-9]+)$'; then
      echo "$VOL_DIR would be on '$device', not on a local NVMe disk" >&2
      exit 1
    fi
    mkdir -m 0777 -p "$VOL_DIR"
  teardown: |
    #!/bin/sh
    set -eu
    rm -rf "$VOL_DIR"
  helperPod.yaml: |
    apiVersion: v1
    kind: Pod
    metadata:
      name: helper-pod
    spec:
      tolerations:
        - operator: Exists
      containers:
        - name: helper-pod
          image: docker.io/library/busybox:1.37
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: local-nvme
provisioner: rancher.io/local-path
volumeBindingMode: WaitForFirstConsumer
reclaimPolicy: Delete
