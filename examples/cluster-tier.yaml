# A cluster whose topics are larger than its disks, and which can be restored from its bucket. Create the keys first:
#   kubectl create secret generic tier-keys --from-literal=AWS_ACCESS_KEY_ID=… --from-literal=AWS_SECRET_ACCESS_KEY=…
apiVersion: chronik.io/v1alpha1
kind: ChronikCluster
metadata:
  name: tiered
spec:
  pools:
    - name: main
      replicas: 3
      storage:
        size: 100Gi
  tier:
    url: s3://bucket/prefix
    region: eu-central-1
    secretName: tier-keys
    allTopics: true
  # If the cluster is lost, applying this file again restores its newest backup:
  # restoreChoice: Newest
  # Or restore any cluster by its status.clusterId, also to an earlier time:
  # restoreFrom: 3q2PDKHuTUqvcxJM-WVxsA
  # restoreAt: "2026-12-27T09:00:00Z"
  config:
    # A restore lacks about this much of the newest records.
    chronik.tier.upload.interval.ms: "60000"
---
# Keeps 90 days, of which the brokers have the last six hours.
apiVersion: chronik.io/v1alpha1
kind: ChronikTopic
metadata:
  name: clicks
spec:
  clusterRef:
    name: tiered
  partitions: 6
  config:
    retention.ms: "7776000000"
    local.retention.ms: "21600000"
