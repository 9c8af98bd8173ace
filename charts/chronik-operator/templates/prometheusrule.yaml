{{- if .Values.metrics.prometheusRule.enabled }}
{{- $lagSeconds := .Values.metrics.prometheusRule.lagSeconds }}
{{- $diskFreePercent := .Values.metrics.prometheusRule.diskFreePercent }}
{{- $certificateDays := .Values.metrics.prometheusRule.certificateDays }}
{{- $adviceSeconds := .Values.metrics.prometheusRule.adviceSeconds }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "chronik-operator.fullname" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "chronik-operator.labels" . | nindent 4 }}
    {{- with .Values.metrics.prometheusRule.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  groups:
    - name: chronik-operator
      rules:
        - alert: ChronikOperatorWithoutLeader
          expr: absent(chronik_operator_leader == 1)
          for: 5m
          labels:
            severity: critical
          annotations:
            summary: No Chronik operator is active.
            description: No operator replica is the leader. Brokers keep serving, but changes to clusters and topics are not applied.
        - alert: ChronikOperatorErrors
          expr: sum by (namespace, kind) (rate(chronik_operator_reconciles_total{result="error"}[10m])) > 0.05
          for: 15m
          labels:
            severity: warning
          annotations:
            summary: The Chronik operator repeatedly fails to reconcile objects of kind {{ "{{ $labels.kind }}" }}.
            description: See the operator's log and the conditions of the objects for the reason.
        # The label `namespace` is that of the cluster, as in the alerts of its brokers.
        # During a restart or a copy, a cluster is available but not ready. It becomes degraded if the progress stops.
        - alert: ChronikClusterNotReady
          expr: max by (cluster_namespace, broker_cluster) (chronik_operator_cluster_condition{condition="Ready"}) == 0 unless (max by (cluster_namespace, broker_cluster) (chronik_operator_cluster_condition{condition="Available"}) == 1 and max by (cluster_namespace, broker_cluster) (chronik_operator_cluster_condition{condition="Degraded"}) == 0)
          for: 10m
          labels:
            severity: critical
            namespace: "{{ "{{ $labels.cluster_namespace }}" }}"
          annotations:
            summary: "The Chronik cluster {{ "{{ $labels.cluster_namespace }}" }}/{{ "{{ $labels.broker_cluster }}" }} is not ready."
            description: "`kubectl -n {{ "{{ $labels.cluster_namespace }}" }} describe chronikcluster {{ "{{ $labels.broker_cluster }}" }}` gives the reason in the condition Ready."
        - alert: ChronikClusterDegraded
          expr: max by (cluster_namespace, broker_cluster) (chronik_operator_cluster_condition{condition="Degraded"}) == 1
          for: 30m
          labels:
            severity: warning
            namespace: "{{ "{{ $labels.cluster_namespace }}" }}"
          annotations:
            summary: "The Chronik cluster {{ "{{ $labels.cluster_namespace }}" }}/{{ "{{ $labels.broker_cluster }}" }} stays degraded."
            description: "`kubectl -n {{ "{{ $labels.cluster_namespace }}" }} describe chronikcluster {{ "{{ $labels.broker_cluster }}" }}` gives the reason in the condition Degraded."
        # Without the label `reason`, since each change of it would begin the 15 minutes again.
        - alert: ChronikTopicNotReady
          expr: max by (cluster_namespace, broker_cluster, name) (chronik_operator_topic_not_ready) == 1
          for: 15m
          labels:
            severity: warning
            namespace: "{{ "{{ $labels.cluster_namespace }}" }}"
          annotations:
            summary: "The Chronik topic {{ "{{ $labels.cluster_namespace }}" }}/{{ "{{ $labels.name }}" }} is not ready."
            description: "`kubectl -n {{ "{{ $labels.cluster_namespace }}" }} describe chroniktopic {{ "{{ $labels.name }}" }}` gives the reason in the condition Ready."
        - alert: ChronikUserNotReady
          expr: sum by (namespace) (chronik_operator_users{state="not_ready"}) > 0
          for: 15m
          labels:
            severity: warning
          annotations:
            summary: "{{ "{{ $value }}" }} Chronik user(s) are not ready."
            description: "Run `kubectl get chronikusers -A` to find them. The message of the condition Ready gives the reason."
        - alert: ChronikLinkNotReady
          expr: sum by (namespace) (chronik_operator_links{state="not_ready"}) > 0
          for: 15m
          labels:
            severity: warning
          annotations:
            summary: "{{ "{{ $value }}" }} Chronik link(s) are not ready."
            description: "Run `kubectl get chroniklinks -A` to find them. The message of the condition Ready gives the reason."
        - alert: ChronikPodsReplacedAgainAndAgain
          expr: sum by (namespace) (increase(chronik_operator_pods_deleted_total{reason="broken"}[1h])) > 3
          labels:
            severity: warning
          annotations:
            summary: The Chronik operator replaced more than three failing pods within an hour.
            description: The Events of the ChronikClusters name the replaced pods. See `kubectl describe chronikclusters -A`.
    - name: chronik-broker
      rules:
        # Every broker reports the partitions of the whole cluster, hence `max`.
        - alert: ChronikPartitionsOffline
          expr: max by (namespace, broker_cluster) (chronik_partitions_offline) > 0
          for: 1m
          labels:
            severity: critical
          annotations:
            summary: "{{ "{{ $value }}" }} partition(s) of {{ "{{ $labels.broker_cluster }}" }} have no leader."
            description: These offline partitions can be neither read nor written. `kubectl chronik status` shows which brokers are down, and why.
        - alert: ChronikPartitionsUnderMinIsr
          expr: max by (namespace, broker_cluster) (chronik_partitions_under_min_isr) > 0
          for: 2m
          labels:
            severity: critical
          annotations:
            summary: "{{ "{{ $value }}" }} partition(s) of {{ "{{ $labels.broker_cluster }}" }} have fewer in-sync replicas than min.insync.replicas."
            description: Produce requests with acks=all are rejected. `kubectl chronik status` shows which brokers are down, and why.
        - alert: ChronikPartitionsUnderReplicated
          expr: max by (namespace, broker_cluster) (chronik_partitions_under_replicated) > 0
          for: 15m
          labels:
            severity: warning
          annotations:
            summary: "{{ "{{ $value }}" }} partition(s) of {{ "{{ $labels.broker_cluster }}" }} are under-replicated."
            description: Some replicas are not in sync, because a broker is down, too slow, or still catching up. See `kubectl chronik status`.
        - alert: ChronikPartitionsAtRisk
          expr: max by (namespace, broker_cluster) (chronik_partitions_at_risk) > 0
          for: 30m
          labels:
            severity: warning
          annotations:
            summary: "{{ "{{ $value }}" }} partition(s) of {{ "{{ $labels.namespace }}" }}/{{ "{{ $labels.broker_cluster }}" }} would not survive the loss of one broker."
            description: These partitions have only one replica, or no more replicas than min.insync.replicas. `chronik cluster status` names the topics, and `chronik cluster replicate` adds replicas.
        - alert: ChronikWithoutController
          expr: max by (namespace, broker_cluster) (chronik_active_controller) == 0
          for: 2m
          labels:
            severity: critical
          annotations:
            summary: "{{ "{{ $labels.broker_cluster }}" }} has no active controller."
            description: A majority of the voters is down or unreachable, so no leaders can be elected. `kubectl chronik status` shows the brokers.
        - alert: ChronikConsumerLag
          expr: max by (namespace, broker_cluster, consumergroup, topic) (chronik_consumer_group_lag_seconds) > {{ $lagSeconds }}
          for: 5m
          labels:
            severity: warning
          annotations:
            summary: "Group {{ "{{ $labels.consumergroup }}" }} of {{ "{{ $labels.namespace }}" }}/{{ "{{ $labels.broker_cluster }}" }} is {{ "{{ $value | humanizeDuration }}" }} behind in topic {{ "{{ $labels.topic }}" }}."
            description: The group's consumers have stopped or are too slow. `chronik groups describe` shows members and partitions; `chronik groups delete` removes a group that is no longer used.
        - alert: ChronikConsumerLagUnknown
          expr: max by (namespace, broker_cluster) (chronik_consumer_groups_omitted) > 0
          for: 15m
          labels:
            severity: info
          annotations:
            summary: "Some groups of {{ "{{ $labels.namespace }}" }}/{{ "{{ $labels.broker_cluster }}" }} have no consumer lag metrics."
            description: The limit of lag series is reached. Raise chronik.metrics.lag.series.max, or delete groups that are no longer used.
        # The write-ahead log has a fixed size, so only the usage of the data disk grows.
        - alert: ChronikCoordinatorMemoryAlmostFull
          expr: max by (namespace, broker_cluster, pod) (chronik_consumer_group_memory_bytes / chronik_consumer_group_memory_limit_bytes) > 0.8 or max by (namespace, broker_cluster, pod) (chronik_transaction_memory_bytes / chronik_transaction_memory_limit_bytes) > 0.8
          for: 5m
          labels:
            severity: warning
          annotations:
            summary: "{{ "{{ $labels.namespace }}" }}/{{ "{{ $labels.pod }}" }} will soon refuse new groups or transactional ids."
            description: Look for an application that leaves groups or ids behind. Or raise chronik.group.memory.bytes or chronik.transaction.memory.bytes, or lower transactional.id.expiration.ms.
        # A coordinator that moves here makes the memory jump, which has left the window after an hour.
        - alert: ChronikTransactionalIdsPilingUp
          expr: max by (namespace, broker_cluster, pod) (predict_linear(chronik_transaction_memory_bytes[1h], 24 * 3600) / chronik_transaction_memory_limit_bytes) > 1
          for: 2h
          labels:
            severity: warning
          annotations:
            summary: "{{ "{{ $labels.namespace }}" }}/{{ "{{ $labels.pod }}" }} will refuse new transactional ids within a day."
            description: Raise chronik.transaction.memory.bytes, or lower transactional.id.expiration.ms. A sink that takes a new id for each checkpoint, as Flink does, keeps parallelism * expiration / checkpoint interval ids of about 500 bytes.
        - alert: ChronikDiskAlmostFull
          expr: chronik_disk_free_bytes{dir="data"} / chronik_disk_size_bytes * 100 < {{ $diskFreePercent }}
          for: 5m
          labels:
            severity: critical
          annotations:
            summary: "The disk of {{ "{{ $labels.pod }}" }} in {{ "{{ $labels.namespace }}" }}/{{ "{{ $labels.broker_cluster }}" }} has {{ "{{ $value | humanize }}" }} % free."
            description: Produce requests are rejected when the disk is full. Enlarge the volume, shorten the retention, or add brokers.
        - alert: ChronikDiskFillingUp
          expr: predict_linear(chronik_disk_free_bytes{dir="data"}[6h], 24 * 3600) < 0 and chronik_disk_free_bytes / chronik_disk_size_bytes < 0.4
          for: 1h
          labels:
            severity: warning
          annotations:
            summary: "The disk of {{ "{{ $labels.pod }}" }} in {{ "{{ $labels.namespace }}" }}/{{ "{{ $labels.broker_cluster }}" }} will be full within a day."
            description: Disk usage has been growing for hours. The dashboard shows the size of each topic. Enlarge the volume, shorten the retention, or add brokers.
        - alert: ChronikDiskSaturated
          expr: avg_over_time(chronik_disk_saturated[10m]) > 0.5
          for: 10m
          labels:
            severity: warning
          annotations:
            summary: "The disk of {{ "{{ $labels.pod }}" }} in {{ "{{ $labels.namespace }}" }}/{{ "{{ $labels.broker_cluster }}" }} is at its limit."
            description: Producers are slowed down to the rate of the disk. Give the volume more bandwidth or operations, move the write-ahead log to a volume of its own, or add brokers.
        # Only the active controller has a value above 0.
        - alert: ChronikBalanceAdviceWaiting
          expr: max by (namespace, broker_cluster) (chronik_balance_advice_waiting_seconds) > {{ $adviceSeconds }}
          for: 5m
          labels:
            severity: warning
          annotations:
            summary: "Moves that would balance {{ "{{ $labels.namespace }}" }}/{{ "{{ $labels.broker_cluster }}" }} have been waiting for {{ "{{ $value | humanizeDuration }}" }}."
            description: Disks, traffic or replicas are unevenly spread. The status page shows the moves, and what holds them up. Run `chronik cluster rebalance --execute`, or set chronik.balance to auto.
        - alert: ChronikMovesStalled
          expr: max by (namespace, broker_cluster) (chronik_balance_stalled_moves) > 0
          for: 15m
          labels:
            severity: warning
          annotations:
            summary: "Reassignments in {{ "{{ $labels.namespace }}" }}/{{ "{{ $labels.broker_cluster }}" }} make no progress."
            description: A broker that has to copy replicas is down, full or too slow. The status page and `chronik cluster rebalance` name the partitions and the cause.
        - alert: ChronikBalanceGoalUnmet
          expr: max by (namespace, broker_cluster, goal) (chronik_balance_unmet_goals{goal=~"disk|placement"}) > 0
          for: 1h
          labels:
            severity: warning
          annotations:
            summary: "Balancing cannot meet the goal {{ "{{ $labels.goal }}" }} in {{ "{{ $labels.namespace }}" }}/{{ "{{ $labels.broker_cluster }}" }}."
            description: A disk stays too full, or replicas are missing or share a node or rack, and no move is allowed. The status page and `chronik cluster rebalance` give the reason and the remedy.
        - alert: ChronikCertificateExpiring
          expr: (min by (namespace, broker_cluster, listener) (chronik_tls_certificate_expiry_timestamp_seconds > 0) - time()) / 86400 < {{ $certificateDays }}
          for: 15m
          labels:
            severity: warning
          annotations:
            summary: "A certificate of listener {{ "{{ $labels.listener }}" }} in {{ "{{ $labels.namespace }}" }}/{{ "{{ $labels.broker_cluster }}" }} expires in less than {{ $certificateDays }} days, or has expired."
            description: If you provide the certificate in your own Secret, renew it. Otherwise see the operator's log. If a broker cannot use a new certificate, its log says why.
        - alert: ChronikSigningKeysOutdated
          expr: max by (namespace, broker_cluster, pod, listener) (chronik_oauth_signing_keys_age_seconds and chronik_oauth_signing_keys_failing > 0)
          for: 5m
          labels:
            severity: warning
          annotations:
            summary: "{{ "{{ $labels.pod }}" }} in {{ "{{ $labels.namespace }}" }}/{{ "{{ $labels.broker_cluster }}" }} cannot read the signing keys of the token issuer of listener {{ "{{ $labels.listener }}" }}."
            description: Clients whose tokens are signed with a key that the broker lacks cannot connect, and withdrawn keys stay valid. The broker's log names the cause.
        - alert: ChronikTierFailing
          expr: max by (namespace, broker_cluster, pod) (chronik_tier_failing) > 0
          for: 10m
          labels:
            severity: warning
          annotations:
            summary: "{{ "{{ $labels.pod }}" }} in {{ "{{ $labels.namespace }}" }}/{{ "{{ $labels.broker_cluster }}" }} has errors with the tier (object storage)."
            description: "`chronik tier status` and the broker's log name the cause. Records that are not uploaded stay on the disks."
        - alert: ChronikTierUploadsBehind
          expr: max by (namespace, broker_cluster, pod) (chronik_tier_upload_lag_seconds - 2 * chronik_tier_upload_interval_seconds) > 60
          for: 10m
          labels:
            severity: warning
          annotations:
            summary: "The uploads of {{ "{{ $labels.pod }}" }} in {{ "{{ $labels.namespace }}" }}/{{ "{{ $labels.broker_cluster }}" }} to the tier are behind."
            description: The recovery point gets older, and the disks fill. The object store fails or is slow, uploads are throttled, or a transaction stays open. See `chronik tier status`.
        - alert: ChronikRecoveryPointOld
          expr: max by (namespace, broker_cluster) (chronik_tier_recovery_point_age_seconds - 3 * chronik_tier_upload_interval_seconds) > 120
          for: 10m
          labels:
            severity: warning
          annotations:
            summary: "The recovery point of {{ "{{ $labels.namespace }}" }}/{{ "{{ $labels.broker_cluster }}" }} is old."
            description: "A restore would lose more records than usual. `chronik tier status` names the cause, or the topics that hold it back."
        - alert: ChronikPartitionsWaitForTier
          expr: sum by (namespace, broker_cluster) (chronik_tier_waiting_partitions) > 0
          for: 5m
          labels:
            severity: critical
          annotations:
            summary: "Partitions of {{ "{{ $labels.namespace }}" }}/{{ "{{ $labels.broker_cluster }}" }} wait for the tier's store."
            description: "These partitions are unavailable to clients until their leaders have read from the object store. `chronik tier status` names the partitions and the cause."
        - alert: ChronikLinkBehind
          expr: max by (namespace, broker_cluster, link) (chronik_link_lag_seconds) > 300
          for: 5m
          labels:
            severity: warning
          annotations:
            summary: "The link {{ "{{ $labels.link }}" }} of {{ "{{ $labels.namespace }}" }}/{{ "{{ $labels.broker_cluster }}" }} is more than 5 minutes behind its source."
            description: A failover would lose the records that are not copied yet. `chronik link status` says whether the link is paused, throttled or failing.
        - alert: ChronikLinkFailing
          expr: max by (namespace, broker_cluster, link) (chronik_link_problems + chronik_link_warnings) > 0
          for: 5m
          labels:
            severity: warning
          annotations:
            summary: "The link {{ "{{ $labels.link }}" }} of {{ "{{ $labels.namespace }}" }}/{{ "{{ $labels.broker_cluster }}" }} has problems or warnings, so its copy may be incomplete."
            description: "`chronik link status` names the cause and the next step."
        - alert: ChronikDeadLettersWaiting
          expr: sum by (namespace, broker_cluster, pod) (increase(chronik_share_dead_letter_failures_total[3m])) > 0
          for: 5m
          labels:
            severity: warning
          annotations:
            summary: "{{ "{{ $labels.namespace }}" }}/{{ "{{ $labels.pod }}" }} cannot write to a share group's dead-letter topic."
            description: The broker's log names the share group and the cause.
        - alert: ChronikAuditLinesLost
          expr: sum by (namespace, broker_cluster, pod) (increase(chronik_audit_lost_lines_total[15m])) > 0
          labels:
            severity: warning
          annotations:
            summary: "The audit log of {{ "{{ $labels.pod }}" }} in {{ "{{ $labels.namespace }}" }}/{{ "{{ $labels.broker_cluster }}" }} is incomplete."
            description: Audit lines were dropped because they came faster than they could be written. If a write has failed, the broker's log says why.
        - alert: ChronikPartitionsFenced
          expr: chronik_partitions_fenced > 0
          labels:
            severity: critical
          annotations:
            summary: "{{ "{{ $value }}" }} partition(s) of {{ "{{ $labels.pod }}" }} are not served because acknowledged records are damaged."
            description: The broker logs these fenced partitions when it starts. While it is stopped, `chronik wal fenced` lists them and can accept the loss.
        - alert: ChronikRecordsSetAside
          expr: chronik_set_aside_files > 0
          labels:
            severity: warning
          annotations:
            summary: "{{ "{{ $labels.pod }}" }} in {{ "{{ $labels.namespace }}" }}/{{ "{{ $labels.broker_cluster }}" }} has set aside records that may exist nowhere else."
            description: They are in the directory set-aside/ of its data volume, and consumers do not get them. Read them with `chronik segment dump`, and remove the files when they are no longer needed.
        - alert: ChronikSegmentsDamaged
          expr: chronik_scrub_damaged_segments > 0
          labels:
            severity: critical
          annotations:
            summary: "{{ "{{ $value }}" }} segment(s) of {{ "{{ $labels.pod }}" }} are damaged: some of their records cannot be read."
            description: The broker's log names the topic, partition, file and offsets, and how to proceed. All other records are served.
        - alert: ChronikProduceRefusedByStorage
          # 56 is KAFKA_STORAGE_ERROR.
          expr: sum by (namespace, broker_cluster, pod) (rate(chronik_request_errors_total{api="Produce",code="56"}[5m])) > 0
          for: 2m
          labels:
            severity: critical
          annotations:
            summary: "{{ "{{ $labels.pod }}" }} rejects produce requests with KAFKA_STORAGE_ERROR."
            description: The disk is full, or partitions are fenced. See the broker's log.
        - alert: ChronikFlushSlow
          expr: histogram_quantile(0.99, sum by (namespace, broker_cluster, pod, le) (rate(chronik_wal_flush_seconds_bucket[5m]))) > {{ .Values.metrics.prometheusRule.flushSeconds }}
          for: 10m
          labels:
            severity: warning
          annotations:
            summary: "1 % of the flushes on {{ "{{ $labels.pod }}" }} take longer than {{ .Values.metrics.prometheusRule.flushSeconds }} s."
            description: Every acknowledgement waits for a flush. The disk is slow, or other processes use it.
        - alert: ChronikProducersHeldBack
          # Total time per second that the produce requests of a profile waited for space in its queue.
          expr: sum by (namespace, broker_cluster, pod, profile) (rate(chronik_produce_stage_seconds_sum{stage="admission"}[5m])) > 1
          for: 10m
          labels:
            severity: warning
          annotations:
            summary: "Producers of WAL profile {{ "{{ $labels.profile }}" }} are throttled on {{ "{{ $labels.pod }}" }} because its queue is full."
            description: Producers send faster than the disk can write, or the queue limits of the profile are too low.
        - alert: ChronikConnectionsRefused
          expr: sum by (namespace, broker_cluster, pod) (increase(chronik_connections_refused_total[10m])) > 0
          labels:
            severity: warning
          annotations:
            summary: "{{ "{{ $labels.pod }}" }} rejects new connections because a connection limit is reached."
            description: Clients leak connections, or max.connections or max.connections.per.ip is too low.
        - alert: ChronikWithoutIoUring
          expr: max by (namespace, broker_cluster, pod, reason) (chronik_wal_engine_info{engine="pwrite"}) == 1 and on (namespace, broker_cluster) max_over_time(chronik_wal_engine_info{engine="io_uring"}[1d])
          for: 10m
          labels:
            severity: info
          annotations:
            summary: "{{ "{{ $labels.pod }}" }} writes its write-ahead log without io_uring: {{ "{{ $labels.reason }}" }}."
            description: Brokers of this cluster have used io_uring within the last day. Durability is the same; throughput may be lower. See io.seccompProfile of the ChronikCluster and seccompInstaller of the operator chart.
{{- end }}
