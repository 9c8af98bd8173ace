# Three brokers in three zones, on local NVMe disks that end with their nodes. docs/kubernetes/cloud.md sets up the nodes,
# the StorageClass and the seccomp profile.
apiVersion: chronik.io/v1alpha1
kind: ChronikCluster
metadata:
  name: fast
spec:
  pools:
    - name: main
      replicas: 3
      resources:
        requests: {cpu: 4, memory: 16Gi}
        limits: {memory: 24Gi}
      storage:
        storageClassName: local-nvme
        size: 500Gi
        disposable: true
      nodeSelector:
        chronik.io/nvme: "true"
      tolerations:
        - {key: chronik.io/nvme, operator: Exists, effect: NoSchedule}
      topologySpreadConstraints:
        - {topologyKey: topology.kubernetes.io/zone, maxSkew: 1, minDomains: 3, whenUnsatisfiable: DoNotSchedule}
  io:
    seccompProfile: {type: Localhost, localhostProfile: chronik/io-uring.json}
