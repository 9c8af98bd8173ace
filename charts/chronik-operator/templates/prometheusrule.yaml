{{- if .Values.metrics.prometheusRule.enabled }}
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
        - alert: ChronikClusterNotReady
          expr: sum by (namespace) (chronik_operator_clusters{state="not_ready"}) > 0
          for: 10m
          labels:
            severity: critical
          annotations:
            summary: "{{ "{{ $value }}" }} Chronik cluster(s) are not ready."
            description: "Run `kubectl get chronikclusters -A` to find them. The message of the condition Ready gives the reason."
        - alert: ChronikTopicNotReady
          expr: sum by (namespace) (chronik_operator_topics{state="not_ready"}) > 0
          for: 15m
          labels:
            severity: warning
          annotations:
            summary: "{{ "{{ $value }}" }} Chronik topic(s) are not ready."
            description: "Run `kubectl get chroniktopics -A` to find them. The message of the condition Ready gives the reason."
        - alert: ChronikUserNotReady
          expr: sum by (namespace) (chronik_operator_users{state="not_ready"}) > 0
          for: 15m
          labels:
            severity: warning
          annotations:
            summary: "{{ "{{ $value }}" }} Chronik user(s) are not ready."
            description: "Run `kubectl get chronikusers -A` to find them. The message of the condition Ready gives the reason."
        - alert: ChronikPodsReplacedAgainAndAgain
          expr: sum by (namespace) (increase(chronik_operator_pods_deleted_total{reason="broken"}[1h])) > 3
          labels:
            severity: warning
          annotations:
            summary: The Chronik operator replaced more than three failing pods within an hour.
            description: The Events of the ChronikClusters name the pods.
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
            description: They can be neither read nor written. `kubectl chronik status` shows which brokers are down, and why.
        - alert: ChronikPartitionsUnderMinIsr
          expr: max by (namespace, broker_cluster) (chronik_partitions_under_min_isr) > 0
          for: 2m
          labels:
            severity: critical
          annotations:
            summary: "{{ "{{ $value }}" }} partition(s) of {{ "{{ $labels.broker_cluster }}" }} have fewer in-sync replicas than min.insync.replicas."
            description: Producers with acks=all are refused. `kubectl chronik status` shows which brokers are down, and why.
        - alert: ChronikPartitionsUnderReplicated
          expr: max by (namespace, broker_cluster) (chronik_partitions_under_replicated) > 0
          for: 15m
          labels:
            severity: warning
          annotations:
            summary: "{{ "{{ $value }}" }} partition(s) of {{ "{{ $labels.broker_cluster }}" }} have replicas that are not in sync."
            description: A broker is down, too slow, or still copying its replicas. See `kubectl chronik status`.
        - alert: ChronikWithoutController
          expr: max by (namespace, broker_cluster) (chronik_active_controller) == 0
          for: 2m
          labels:
            severity: critical
          annotations:
            summary: "{{ "{{ $labels.broker_cluster }}" }} has no active controller."
            description: A majority of the voters is down or cut off, so no leaders can be elected. `kubectl chronik status` shows the brokers.
        - alert: ChronikPartitionsFenced
          expr: chronik_partitions_fenced > 0
          labels:
            severity: critical
          annotations:
            summary: "{{ "{{ $value }}" }} partition(s) of {{ "{{ $labels.pod }}" }} are not served because acknowledged records are damaged."
            description: The broker logs them when it starts. `chronik wal fenced` lists them and can accept the loss.
        - alert: ChronikSegmentsDamaged
          expr: chronik_scrub_damaged_segments > 0
          labels:
            severity: critical
          annotations:
            summary: "{{ "{{ $value }}" }} segment(s) of {{ "{{ $labels.pod }}" }} are damaged: some of their records cannot be read."
            description: The broker's log names the topic, partition, file and offsets, and how to proceed. All other records are served.
        - alert: ChronikProduceRefusedByStorage
          # 56 is KAFKA_STORAGE_ERROR.
          expr: sum by (namespace, pod) (rate(chronik_request_errors_total{api="Produce",code="56"}[5m])) > 0
          for: 2m
          labels:
            severity: critical
          annotations:
            summary: "{{ "{{ $labels.pod }}" }} rejects produce requests with KAFKA_STORAGE_ERROR."
            description: The disk is full, or partitions are fenced. See the broker's log.
        - alert: ChronikFlushSlow
          expr: histogram_quantile(0.99, sum by (namespace, pod, le) (rate(chronik_wal_flush_seconds_bucket[5m]))) > {{ .Values.metrics.prometheusRule.flushSeconds }}
          for: 10m
          labels:
            severity: warning
          annotations:
            summary: "1 % of the flushes on {{ "{{ $labels.pod }}" }} take longer than {{ .Values.metrics.prometheusRule.flushSeconds }} s."
            description: Every acknowledgement waits for a flush. The disk is slow, or other processes use it.
        - alert: ChronikProducersHeldBack
          # Total time per second that the produce requests of a profile waited for space in its queue.
          expr: sum by (namespace, pod, profile) (rate(chronik_produce_stage_seconds_sum{stage="admission"}[5m])) > 1
          for: 10m
          labels:
            severity: warning
          annotations:
            summary: "Producers of WAL profile {{ "{{ $labels.profile }}" }} are throttled on {{ "{{ $labels.pod }}" }} because its queue is full."
            description: Producers send faster than the disk can write, or the queue limits of the profile are too low.
        - alert: ChronikConnectionsRefused
          expr: sum by (namespace, pod) (increase(chronik_connections_refused_total[10m])) > 0
          labels:
            severity: warning
          annotations:
            summary: "{{ "{{ $labels.pod }}" }} rejects new connections because a connection limit is reached."
            description: Clients leak connections, or max.connections or max.connections.per.ip is too low.
        - alert: ChronikWithoutIoUring
          expr: max by (namespace, pod, reason) (chronik_wal_engine_info{engine="pwrite"}) == 1
          for: 10m
          labels:
            severity: info
          annotations:
            summary: "{{ "{{ $labels.pod }}" }} writes its write-ahead log without io_uring: {{ "{{ $labels.reason }}" }}."
            description: Durability is the same; throughput may be lower. To enable io_uring, see io.seccompProfile of the ChronikCluster and seccompInstaller of the operator chart.
{{- end }}
