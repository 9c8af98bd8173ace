# Tests of the operator chart's alerts, for `cargo xtask alerts`. Time begins at 0, in 1970.
rule_files: [rules.yaml]
evaluation_interval: 1m
tests:
  - name: a stopped consumer, whose coordinator changes
    interval: 1m
    input_series:
      - series: chronik_consumer_group_lag_seconds{namespace="shop",broker_cluster="main",pod="main-1",consumergroup="stopped",topic="orders"}
        values: 0+60x12 stale
      - series: chronik_consumer_group_lag_seconds{namespace="shop",broker_cluster="main",pod="main-2",consumergroup="stopped",topic="orders"}
        values: _x13 780+60x20
      - series: chronik_consumer_group_lag_seconds{namespace="shop",broker_cluster="main",pod="main-2",consumergroup="running",topic="orders"}
        values: 5+0x30
      - series: chronik_consumer_groups_omitted{namespace="shop",broker_cluster="main",pod="main-2"}
        values: 3+0x30
    alert_rule_test:
      - { eval_time: 15m, alertname: ChronikConsumerLag }
      - eval_time: 16m
        alertname: ChronikConsumerLag
        exp_alerts:
          - exp_labels: { severity: warning, namespace: shop, broker_cluster: main, consumergroup: stopped, topic: orders }
            exp_annotations:
              summary: Group stopped of shop/main is 16m 0s behind in topic orders.
              description: The group's consumers have stopped or are too slow. `chronik groups describe` shows members and partitions; `chronik groups delete` removes a group that is no longer used.
    promql_expr_test:
      - eval_time: 16m
        expr: ALERTS{alertname="ChronikConsumerLagUnknown"}
        exp_samples:
          - labels: ALERTS{alertname="ChronikConsumerLagUnknown",alertstate="firing",severity="info",namespace="shop",broker_cluster="main"}
            value: 1

  - name: a disk that fills, a steady one, and a full volume of the write-ahead log
    interval: 1m
    input_series:
      - series: chronik_disk_free_bytes{namespace="shop",broker_cluster="main",pod="main-1",dir="data"}
        values: 500-1x480
      - series: chronik_disk_free_bytes{namespace="shop",broker_cluster="main",pod="main-2",dir="data"}
        values: 200+0x480
      - series: chronik_disk_free_bytes{namespace="shop",broker_cluster="main",pod="main-2",dir="wal"}
        values: 50+0x480
      - series: chronik_disk_size_bytes{namespace="shop",broker_cluster="main",pod="main-1",dir="data"}
        values: 1000+0x480
      - series: chronik_disk_size_bytes{namespace="shop",broker_cluster="main",pod="main-2",dir="data"}
        values: 1000+0x480
      - series: chronik_disk_size_bytes{namespace="shop",broker_cluster="main",pod="main-2",dir="wal"}
        values: 1000+0x480
    alert_rule_test:
      - { eval_time: 2h, alertname: ChronikDiskFillingUp }
      - eval_time: 3h
        alertname: ChronikDiskFillingUp
        exp_alerts:
          - exp_labels: { severity: warning, namespace: shop, broker_cluster: main, pod: main-1, dir: data }
            exp_annotations:
              summary: The disk of main-1 in shop/main will be full within a day.
              description: Disk usage has been growing for hours. The dashboard shows the size of each topic. Enlarge the volume, shorten the retention, or add brokers.
      - { eval_time: 6h, alertname: ChronikDiskAlmostFull }
      - eval_time: 7h
        alertname: ChronikDiskAlmostFull
        exp_alerts:
          - exp_labels: { severity: critical, namespace: shop, broker_cluster: main, pod: main-1, dir: data }
            exp_annotations:
              summary: The disk of main-1 in shop/main has 8 % free.
              description: Produce requests are rejected when the disk is full. Enlarge the volume, shorten the retention, or add brokers.

  - name: a disk that stays at its limit, and one that is there for a short burst
    interval: 1m
    input_series:
      - series: chronik_disk_saturated{namespace="shop",broker_cluster="main",pod="main-1"}
        values: 0+0x19 1+0x40
      - series: chronik_disk_saturated{namespace="shop",broker_cluster="main",pod="main-2"}
        values: 0+0x19 1+0x7 0+0x32
    alert_rule_test:
      - { eval_time: 30m, alertname: ChronikDiskSaturated }
      - eval_time: 40m
        alertname: ChronikDiskSaturated
        exp_alerts:
          - exp_labels: { severity: warning, namespace: shop, broker_cluster: main, pod: main-1 }
            exp_annotations:
              summary: The disk of main-1 in shop/main is at its limit.
              description: Producers are slowed down to the rate of the disk. Give the volume more bandwidth or operations, move the write-ahead log to a volume of its own, or add brokers.

  - name: advice that waits until moves begin, and advice that is followed in time
    interval: 1m
    input_series:
      - series: chronik_balance_advice_waiting_seconds{namespace="shop",broker_cluster="main",pod="main-1"}
        values: 0+60x79 0+0x20
      - series: chronik_balance_advice_waiting_seconds{namespace="shop",broker_cluster="main",pod="main-2"}
        values: 0+0x100
      - series: chronik_balance_advice_waiting_seconds{namespace="shop",broker_cluster="other",pod="other-1"}
        values: 0+60x49 0+60x50
    alert_rule_test:
      - { eval_time: 65m, alertname: ChronikBalanceAdviceWaiting }
      - eval_time: 70m
        alertname: ChronikBalanceAdviceWaiting
        exp_alerts:
          - exp_labels: { severity: warning, namespace: shop, broker_cluster: main }
            exp_annotations:
              summary: Moves that would balance shop/main have been waiting for 1h 10m 0s.
              description: Disks, traffic or replicas are unevenly spread. The status page shows the moves, and what holds them up. Run `chronik cluster rebalance --execute`, or set chronik.balance to auto.
      - { eval_time: 81m, alertname: ChronikBalanceAdviceWaiting }

  - name: moves that stall for a restart and for long, a disk that cannot be relieved, and a hot partition
    interval: 1m
    input_series:
      - series: chronik_balance_stalled_moves{namespace="shop",broker_cluster="main",pod="main-1"}
        values: 2x9 0x9 2x60
      - series: chronik_balance_unmet_goals{namespace="shop",broker_cluster="main",pod="main-1",goal="disk"}
        values: 1x80
      - series: chronik_balance_unmet_goals{namespace="shop",broker_cluster="main",pod="main-1",goal="leader-traffic"}
        values: 1x80
    alert_rule_test:
      - { eval_time: 30m, alertname: ChronikMovesStalled }
      - eval_time: 40m
        alertname: ChronikMovesStalled
        exp_alerts:
          - exp_labels: { severity: warning, namespace: shop, broker_cluster: main }
            exp_annotations:
              summary: Reassignments in shop/main make no progress.
              description: A broker that has to copy replicas is down, full or too slow. The status page and `chronik cluster rebalance` name the partitions and the cause.
      - { eval_time: 55m, alertname: ChronikBalanceGoalUnmet }
      - eval_time: 65m
        alertname: ChronikBalanceGoalUnmet
        exp_alerts:
          - exp_labels: { severity: warning, namespace: shop, broker_cluster: main, goal: disk }
            exp_annotations:
              summary: Balancing cannot meet the goal disk in shop/main.
              description: A disk stays too full, or replicas are missing or share a node or rack, and no move is allowed. The status page and `chronik cluster rebalance` give the reason and the remedy.

  - name: a certificate that expires after 14 days and an hour, a renewed one, and one without a known end
    interval: 1m
    input_series:
      - series: chronik_tls_certificate_expiry_timestamp_seconds{namespace="shop",broker_cluster="main",pod="main-1",listener="OUTSIDE"}
        values: 1213200+0x120
      - series: chronik_tls_certificate_expiry_timestamp_seconds{namespace="shop",broker_cluster="main",pod="main-2",listener="OUTSIDE"}
        values: 9000000+0x120
      - series: chronik_tls_certificate_expiry_timestamp_seconds{namespace="shop",broker_cluster="main",pod="main-1",listener="ADMIN"}
        values: 0+0x120
    alert_rule_test:
      - { eval_time: 1h, alertname: ChronikCertificateExpiring }
      - eval_time: 2h
        alertname: ChronikCertificateExpiring
        exp_alerts:
          - exp_labels: { severity: warning, namespace: shop, broker_cluster: main, listener: OUTSIDE }
            exp_annotations:
              summary: A certificate of listener OUTSIDE in shop/main expires in less than 14 days, or has expired.
              description: If you provide the certificate in your own Secret, renew it. Otherwise see the operator's log. If a broker cannot use a new certificate, its log says why.

  - name: signing keys that cannot be read for a moment, and then for long
    interval: 1m
    input_series:
      - series: chronik_oauth_signing_keys_age_seconds{namespace="shop",broker_cluster="main",pod="main-1",listener="TOKENS"}
        values: 3600+60x30
      - series: chronik_oauth_signing_keys_failing{namespace="shop",broker_cluster="main",pod="main-1",listener="TOKENS"}
        values: 1 1 0+0x9 1+0x20
    alert_rule_test:
      - { eval_time: 10m, alertname: ChronikSigningKeysOutdated }
      - eval_time: 20m
        alertname: ChronikSigningKeysOutdated
        exp_alerts:
          - exp_labels: { severity: warning, namespace: shop, broker_cluster: main, pod: main-1, listener: TOKENS }
            exp_annotations:
              summary: main-1 in shop/main cannot read the signing keys of the token issuer of listener TOKENS.
              description: Clients whose tokens are signed with a key that the broker lacks cannot connect, and withdrawn keys stay valid. The broker's log names the cause.

  - name: dead letters that fail once, and then again and again
    interval: 1m
    input_series:
      - series: chronik_share_dead_letter_failures_total{namespace="shop",broker_cluster="main",pod="main-1"}
        values: 0 1+0x9 4+3x20
    alert_rule_test:
      - { eval_time: 7m, alertname: ChronikDeadLettersWaiting }
      - eval_time: 20m
        alertname: ChronikDeadLettersWaiting
        exp_alerts:
          - exp_labels: { severity: warning, namespace: shop, broker_cluster: main, pod: main-1 }
            exp_annotations:
              summary: shop/main-1 cannot write to a share group's dead-letter topic.
              description: The broker's log names the share group and the cause.

  - name: transactional ids that fill their budget
    interval: 1m
    input_series:
      - series: chronik_transaction_memory_bytes{namespace="shop",broker_cluster="main",pod="main-1"}
        values: 700+10x25
      - series: chronik_transaction_memory_limit_bytes{namespace="shop",broker_cluster="main",pod="main-1"}
        values: 1000+0x25
    alert_rule_test:
      - { eval_time: 10m, alertname: ChronikCoordinatorMemoryAlmostFull }
      - eval_time: 20m
        alertname: ChronikCoordinatorMemoryAlmostFull
        exp_alerts:
          - exp_labels: { severity: warning, namespace: shop, broker_cluster: main, pod: main-1 }
            exp_annotations:
              summary: shop/main-1 will soon refuse new groups or transactional ids.
              description: Look for an application that leaves groups or ids behind. Or raise chronik.group.memory.bytes or chronik.transaction.memory.bytes, or lower transactional.id.expiration.ms.

  - name: a sink that takes a new transactional id for each checkpoint, and a coordinator that moves
    interval: 5m
    input_series:
      - series: chronik_transaction_memory_bytes{namespace="shop",broker_cluster="main",pod="main-1"}
        values: 0+4x40
      - series: chronik_transaction_memory_bytes{namespace="shop",broker_cluster="main",pod="main-2"}
        values: 100+0x5 400+0x34
      - series: chronik_transaction_memory_limit_bytes{namespace="shop",broker_cluster="main",pod="main-1"}
        values: 1000+0x40
      - series: chronik_transaction_memory_limit_bytes{namespace="shop",broker_cluster="main",pod="main-2"}
        values: 1000+0x40
    alert_rule_test:
      - { eval_time: 1h, alertname: ChronikTransactionalIdsPilingUp }
      - eval_time: 3h
        alertname: ChronikTransactionalIdsPilingUp
        exp_alerts:
          - exp_labels: { severity: warning, namespace: shop, broker_cluster: main, pod: main-1 }
            exp_annotations:
              summary: shop/main-1 will refuse new transactional ids within a day.
              description: Raise chronik.transaction.memory.bytes, or lower transactional.id.expiration.ms. A sink that takes a new id for each checkpoint, as Flink does, keeps parallelism * expiration / checkpoint interval ids of about 500 bytes.

  - name: a link whose source goes away
    interval: 1m
    input_series:
      - series: chronik_link_lag_seconds{namespace="shop",broker_cluster="main",pod="main-1",link="standby"}
        values: 0+0x9 60+60x30
      - series: chronik_link_problems{namespace="shop",broker_cluster="main",pod="main-1",link="standby"}
        values: 0+0x9 3+0x30
      - series: chronik_link_warnings{namespace="shop",broker_cluster="main",pod="main-1",link="standby"}
        values: 0+0x40
    alert_rule_test:
      - { eval_time: 12m, alertname: ChronikLinkFailing }
      - { eval_time: 16m, alertname: ChronikLinkBehind }
      - eval_time: 16m
        alertname: ChronikLinkFailing
        exp_alerts:
          - exp_labels: { severity: warning, namespace: shop, broker_cluster: main, link: standby }
            exp_annotations:
              summary: The link standby of shop/main has problems or warnings, so its copy may be incomplete.
              description: "`chronik link status` names the cause and the next step."
      - eval_time: 22m
        alertname: ChronikLinkBehind
        exp_alerts:
          - exp_labels: { severity: warning, namespace: shop, broker_cluster: main, link: standby }
            exp_annotations:
              summary: The link standby of shop/main is more than 5 minutes behind its source.
              description: A failover would lose the records that are not copied yet. `chronik link status` says whether the link is paused, throttled or failing.

  - name: a store that fails for a moment, and later for long
    interval: 1m
    input_series:
      - series: chronik_tier_failing{namespace="shop",broker_cluster="main",pod="main-1"}
        values: 1+0x2 0+0x16 1+0x40
      - series: chronik_tier_upload_lag_seconds{namespace="shop",broker_cluster="main",pod="main-1"}
        values: 300+0x19 300+60x40
      - series: chronik_tier_upload_interval_seconds{namespace="shop",broker_cluster="main",pod="main-1"}
        values: 300+0x60
      - series: chronik_tier_recovery_point_age_seconds{namespace="shop",broker_cluster="main",pod="main-1"}
        values: 660+0x19 660+60x40
      - series: chronik_tier_waiting_partitions{namespace="shop",broker_cluster="main",pod="main-1"}
        values: 1+0x2 0+0x26 1+0x30
    alert_rule_test:
      - { eval_time: 31m, alertname: ChronikRecoveryPointOld }
      - { eval_time: 31m, alertname: ChronikPartitionsWaitForTier }
      - eval_time: 40m
        alertname: ChronikRecoveryPointOld
        exp_alerts:
          - exp_labels: { severity: warning, namespace: shop, broker_cluster: main }
            exp_annotations:
              summary: The recovery point of shop/main is old.
              description: "A restore would lose more records than usual. `chronik tier status` names the cause, or the topics that hold it back."
      - eval_time: 40m
        alertname: ChronikPartitionsWaitForTier
        exp_alerts:
          - exp_labels: { severity: critical, namespace: shop, broker_cluster: main }
            exp_annotations:
              summary: Partitions of shop/main wait for the tier's store.
              description: "These partitions are unavailable to clients until their leaders have read from the object store. `chronik tier status` names the partitions and the cause."
      - { eval_time: 25m, alertname: ChronikTierFailing }
      - { eval_time: 31m, alertname: ChronikTierUploadsBehind }
      - eval_time: 31m
        alertname: ChronikTierFailing
        exp_alerts:
          - exp_labels: { severity: warning, namespace: shop, broker_cluster: main, pod: main-1 }
            exp_annotations:
              summary: main-1 in shop/main has errors with the tier (object storage).
              description: "`chronik tier status` and the broker's log name the cause. Records that are not uploaded stay on the disks."
      - eval_time: 40m
        alertname: ChronikTierUploadsBehind
        exp_alerts:
          - exp_labels: { severity: warning, namespace: shop, broker_cluster: main, pod: main-1 }
            exp_annotations:
              summary: The uploads of main-1 in shop/main to the tier are behind.
              description: The recovery point gets older, and the disks fill. The object store fails or is slow, uploads are throttled, or a transaction stays open. See `chronik tier status`.

  - name: an audit log that loses lines once
    interval: 1m
    input_series:
      - series: chronik_audit_lost_lines_total{namespace="shop",broker_cluster="main",pod="main-1"}
        values: 0+0x10 7+0x30
    alert_rule_test:
      - { eval_time: 10m, alertname: ChronikAuditLinesLost }
      - eval_time: 12m
        alertname: ChronikAuditLinesLost
        exp_alerts:
          - exp_labels: { severity: warning, namespace: shop, broker_cluster: main, pod: main-1 }
            exp_annotations:
              summary: The audit log of main-1 in shop/main is incomplete.
              description: Audit lines were dropped because they came faster than they could be written. If a write has failed, the broker's log says why.
      - { eval_time: 30m, alertname: ChronikAuditLinesLost }

  - name: records that are set aside, until their files are removed
    interval: 1m
    input_series:
      - series: chronik_set_aside_files{namespace="shop",broker_cluster="main",pod="main-1"}
        values: 0+0x10 2+0x10 0+0x10
    alert_rule_test:
      - { eval_time: 10m, alertname: ChronikRecordsSetAside }
      - eval_time: 12m
        alertname: ChronikRecordsSetAside
        exp_alerts:
          - exp_labels: { severity: warning, namespace: shop, broker_cluster: main, pod: main-1 }
            exp_annotations:
              summary: main-1 in shop/main has set aside records that may exist nowhere else.
              description: They are in the directory set-aside/ of its data volume, and consumers do not get them. Read them with `chronik segment dump`, and remove the files when they are no longer needed.
      - { eval_time: 30m, alertname: ChronikRecordsSetAside }

  - name: clusters of one name have their own namespaces, not the operator's
    interval: 1m
    input_series:
      - series: chronik_operator_cluster_condition{namespace="chronik-system",cluster_namespace="shop",broker_cluster="main",condition="Degraded"}
        values: 1+0x40
      - series: chronik_operator_cluster_condition{namespace="chronik-system",cluster_namespace="shop",broker_cluster="main",condition="Ready"}
        values: 1+0x40
      - series: chronik_operator_cluster_condition{namespace="chronik-system",cluster_namespace="test",broker_cluster="main",condition="Degraded"}
        values: 1+0x20 0+0x20
      - series: chronik_operator_cluster_condition{namespace="chronik-system",cluster_namespace="test",broker_cluster="main",condition="Ready"}
        values: 0+0x40
    alert_rule_test:
      - { eval_time: 20m, alertname: ChronikClusterDegraded }
      - eval_time: 35m
        alertname: ChronikClusterDegraded
        exp_alerts:
          - exp_labels: { severity: warning, namespace: shop, cluster_namespace: shop, broker_cluster: main }
            exp_annotations:
              summary: The Chronik cluster shop/main stays degraded.
              description: "`kubectl -n shop describe chronikcluster main` gives the reason in the condition Degraded."
      - eval_time: 35m
        alertname: ChronikClusterNotReady
        exp_alerts:
          - exp_labels: { severity: critical, namespace: test, cluster_namespace: test, broker_cluster: main }
            exp_annotations:
              summary: The Chronik cluster test/main is not ready.
              description: "`kubectl -n test describe chronikcluster main` gives the reason in the condition Ready."

  - name: a restart pages only after it has stalled
    interval: 1m
    input_series:
      - series: chronik_operator_cluster_condition{namespace="chronik-system",cluster_namespace="shop",broker_cluster="moving",condition="Ready"}
        values: 0+0x60
      - series: chronik_operator_cluster_condition{namespace="chronik-system",cluster_namespace="shop",broker_cluster="moving",condition="Available"}
        values: 1+0x60
      - series: chronik_operator_cluster_condition{namespace="chronik-system",cluster_namespace="shop",broker_cluster="moving",condition="Degraded"}
        values: 0+0x60
      - series: chronik_operator_cluster_condition{namespace="chronik-system",cluster_namespace="shop",broker_cluster="stalled",condition="Ready"}
        values: 0+0x60
      - series: chronik_operator_cluster_condition{namespace="chronik-system",cluster_namespace="shop",broker_cluster="stalled",condition="Available"}
        values: 1+0x60
      - series: chronik_operator_cluster_condition{namespace="chronik-system",cluster_namespace="shop",broker_cluster="stalled",condition="Degraded"}
        values: 0+0x39 1+0x20
    alert_rule_test:
      - { eval_time: 49m, alertname: ChronikClusterNotReady }
      - eval_time: 50m
        alertname: ChronikClusterNotReady
        exp_alerts:
          - exp_labels: { severity: critical, namespace: shop, cluster_namespace: shop, broker_cluster: stalled }
            exp_annotations:
              summary: The Chronik cluster shop/stalled is not ready.
              description: "`kubectl -n shop describe chronikcluster stalled` gives the reason in the condition Ready."

  - name: a cluster that is not available pages without being degraded, also beside a namesake that restarts
    interval: 1m
    input_series:
      - series: chronik_operator_cluster_condition{namespace="chronik-system",cluster_namespace="shop",broker_cluster="main",condition="Ready"}
        values: 0+0x20
      - series: chronik_operator_cluster_condition{namespace="chronik-system",cluster_namespace="shop",broker_cluster="main",condition="Available"}
        values: 0+0x20
      - series: chronik_operator_cluster_condition{namespace="chronik-system",cluster_namespace="shop",broker_cluster="main",condition="Degraded"}
        values: 0+0x20
      - series: chronik_operator_cluster_condition{namespace="chronik-system",cluster_namespace="test",broker_cluster="main",condition="Ready"}
        values: 0+0x20
      - series: chronik_operator_cluster_condition{namespace="chronik-system",cluster_namespace="test",broker_cluster="main",condition="Available"}
        values: 1+0x20
      - series: chronik_operator_cluster_condition{namespace="chronik-system",cluster_namespace="test",broker_cluster="main",condition="Degraded"}
        values: 0+0x20
    alert_rule_test:
      - { eval_time: 9m, alertname: ChronikClusterNotReady }
      - eval_time: 10m
        alertname: ChronikClusterNotReady
        exp_alerts:
          - exp_labels: { severity: critical, namespace: shop, cluster_namespace: shop, broker_cluster: main }
            exp_annotations:
              summary: The Chronik cluster shop/main is not ready.
              description: "`kubectl -n shop describe chronikcluster main` gives the reason in the condition Ready."

  - name: each failing topic has its alert, although its reason changes
    interval: 1m
    input_series:
      - series: chronik_operator_topic_not_ready{namespace="chronik-system",cluster_namespace="shop",broker_cluster="main",name="orders",reason="ClusterNotReady"}
        values: 1+0x9 stale
      - series: chronik_operator_topic_not_ready{namespace="chronik-system",cluster_namespace="shop",broker_cluster="main",name="orders",reason="TooManyPartitions"}
        values: _x10 1+0x10
      - series: chronik_operator_topic_not_ready{namespace="chronik-system",cluster_namespace="shop",broker_cluster="main",name="payments",reason="Conflict"}
        values: 1+0x20
      - series: chronik_operator_topic_not_ready{namespace="chronik-system",cluster_namespace="shop",broker_cluster="main",name="mended",reason="ClusterNotReady"}
        values: 1+0x12 stale
      - series: chronik_operator_topic_not_ready{namespace="chronik-system",cluster_namespace="test",broker_cluster="main",name="orders",reason="TopicExists"}
        values: 1+0x20
    alert_rule_test:
      - { eval_time: 14m, alertname: ChronikTopicNotReady }
      - eval_time: 15m
        alertname: ChronikTopicNotReady
        exp_alerts:
          - exp_labels: { severity: warning, namespace: shop, cluster_namespace: shop, broker_cluster: main, name: orders }
            exp_annotations:
              summary: The Chronik topic shop/orders is not ready.
              description: "`kubectl -n shop describe chroniktopic orders` gives the reason in the condition Ready."
          - exp_labels: { severity: warning, namespace: shop, cluster_namespace: shop, broker_cluster: main, name: payments }
            exp_annotations:
              summary: The Chronik topic shop/payments is not ready.
              description: "`kubectl -n shop describe chroniktopic payments` gives the reason in the condition Ready."
          - exp_labels: { severity: warning, namespace: test, cluster_namespace: test, broker_cluster: main, name: orders }
            exp_annotations:
              summary: The Chronik topic test/orders is not ready.
              description: "`kubectl -n test describe chroniktopic orders` gives the reason in the condition Ready."

  - name: partitions at risk, which every broker counts
    interval: 1m
    input_series:
      - series: chronik_partitions_at_risk{namespace="shop",broker_cluster="main",pod="main-1"}
        values: 4+0x40
      - series: chronik_partitions_at_risk{namespace="shop",broker_cluster="main",pod="main-2"}
        values: 4+0x40
      - series: chronik_partitions_at_risk{namespace="shop",broker_cluster="growing",pod="growing-1"}
        values: 50+0x10 0+0x30
    alert_rule_test:
      - eval_time: 35m
        alertname: ChronikPartitionsAtRisk
        exp_alerts:
          - exp_labels: { severity: warning, namespace: shop, broker_cluster: main }
            exp_annotations:
              summary: 4 partition(s) of shop/main would not survive the loss of one broker.
              description: These partitions have only one replica, or no more replicas than min.insync.replicas. `chronik cluster status` names the topics, and `chronik cluster replicate` adds replicas.

  - name: a cluster that has never had io_uring, and one that loses it
    interval: 1m
    input_series:
      - series: chronik_wal_engine_info{namespace="shop",broker_cluster="trial",pod="trial-0",engine="pwrite",reason="seccomp"}
        values: 1+0x1600
      - series: chronik_wal_engine_info{namespace="shop",broker_cluster="main",pod="main-1",engine="io_uring",reason="offered"}
        values: 1+0x10 stale
      - series: chronik_wal_engine_info{namespace="shop",broker_cluster="main",pod="main-1",engine="pwrite",reason="seccomp"}
        values: _x11 1+0x1600
    alert_rule_test:
      - { eval_time: 25h, alertname: ChronikWithoutIoUring }
    promql_expr_test:
      - eval_time: 30m
        expr: ALERTS{alertname="ChronikWithoutIoUring"}
        exp_samples:
          - labels: ALERTS{alertname="ChronikWithoutIoUring",alertstate="firing",severity="info",namespace="shop",broker_cluster="main",pod="main-1",reason="seccomp"}
            value: 1
