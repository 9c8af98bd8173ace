# How the image is started. The cases of Testcontainers follow its Kafka modules for Java and Go of mid-2026, for Node 12.2, and Quarkus 3.38.
# cases.rs describes the fields. The container's name is `kafka`.

- name: Java, KafkaContainer
  environment: &java
    CLUSTER_ID: 4L6g3nShT-eMCtK--X86sw
    KAFKA_LISTENERS: PLAINTEXT://0.0.0.0:9092,BROKER://0.0.0.0:9093,CONTROLLER://0.0.0.0:9094
    KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: BROKER:PLAINTEXT,PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT
    KAFKA_INTER_BROKER_LISTENER_NAME: BROKER
    KAFKA_PROCESS_ROLES: broker,controller
    KAFKA_CONTROLLER_LISTENER_NAMES: CONTROLLER
    KAFKA_NODE_ID: "1"
    KAFKA_CONTROLLER_QUORUM_VOTERS: 1@localhost:9094
    KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR: "1"
    KAFKA_OFFSETS_TOPIC_NUM_PARTITIONS: "1"
    KAFKA_TRANSACTION_STATE_LOG_REPLICATION_FACTOR: "1"
    KAFKA_TRANSACTION_STATE_LOG_MIN_ISR: "1"
    KAFKA_LOG_FLUSH_INTERVAL_MESSAGES: "9223372036854775807"
    KAFKA_GROUP_INITIAL_REBALANCE_DELAY_MS: "0"
  command: &starter while [ ! -f /tmp/testcontainers_start.sh ]; do sleep 0.1; done; /tmp/testcontainers_start.sh
  files:
    tmp/testcontainers_start.sh: |
      #!/bin/bash
      export KAFKA_ADVERTISED_LISTENERS=PLAINTEXT://localhost:29092,BROKER://kafka:9093
      /etc/kafka/docker/run
  line: Transitioning from RECOVERY to RUNNING
  ports: [29092, 9092]
  checks:
    - "kafka-cluster cluster-id --bootstrap-server kafka:9093 | grep -x 'Cluster ID: 4L6g3nShT-eMCtK--X86sw'"

- name: Java, ConfluentKafkaContainer with a further listener
  environment:
    <<: *java
    KAFKA_LISTENERS: CONTROLLER://0.0.0.0:9094,TC-0://kafka:19092,PLAINTEXT://0.0.0.0:9092,BROKER://0.0.0.0:9093
    KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: BROKER:PLAINTEXT,TC-0:PLAINTEXT,PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT
  command: *starter
  files:
    tmp/testcontainers_start.sh: |
      #!/bin/bash
      export KAFKA_ADVERTISED_LISTENERS=PLAINTEXT://localhost:29092,BROKER://kafka:9093,TC-0://kafka:19092
      /etc/confluent/docker/run
  line: Transitioning from RECOVERY to RUNNING
  ports: [29092, 9092]
  checks:
    - chronik consume --topic first --bootstrap kafka:19092 | grep -x hello

- name: Quarkus Dev Services
  environment:
    <<: *java
    KAFKA_GROUP_COORDINATOR_REBALANCE_PROTOCOLS: classic,consumer,share
    KAFKA_UNSTABLE_API_VERSIONS_ENABLE: "true"
    KAFKA_SHARE_COORDINATOR_STATE_TOPIC_REPLICATION_FACTOR: "1"
  command: *starter
  files:
    tmp/testcontainers_start.sh: |
      #!/bin/bash
      export KAFKA_ADVERTISED_LISTENERS=PLAINTEXT://localhost:29092,BROKER://kafka:9093
      [ -f /opt/kafka/kafka.Kafka ] || exec /etc/kafka/docker/run
  line: Transitioning from RECOVERY to RUNNING
  ports: [29092, 9092]

- name: Go
  environment:
    <<: *java
    CLUSTER_ID: ""
    KAFKA_BROKER_ID: "1"
    KAFKA_LISTENERS: &kraft PLAINTEXT://0.0.0.0:9093,BROKER://0.0.0.0:9092,CONTROLLER://0.0.0.0:9094
    KAFKA_REST_BOOTSTRAP_SERVERS: *kraft
  command: while [ ! -f /usr/sbin/testcontainers_start.sh ]; do sleep 0.1; done; bash /usr/sbin/testcontainers_start.sh
  files:
    usr/sbin/testcontainers_start.sh: |
      #!/bin/bash
      source /etc/confluent/docker/bash-config
      export KAFKA_ADVERTISED_LISTENERS=PLAINTEXT://localhost:29092,BROKER://kafka:9092
      sed -i '/KAFKA_ZOOKEEPER_CONNECT/d' /etc/confluent/docker/configure
      echo 'kafka-storage format --ignore-formatted -t "$(kafka-storage random-uuid)" -c /etc/kafka/kafka.properties' >> /etc/confluent/docker/configure
      echo '' > /etc/confluent/docker/ensure
      /etc/confluent/docker/configure
      /etc/confluent/docker/launch
  line: Transitioning from RECOVERY to RUNNING
  ports: [29092, 9093]

- name: Node
  environment:
    KAFKA_LISTENERS: PLAINTEXT://0.0.0.0:9093,BROKER://0.0.0.0:9092
    KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: BROKER:PLAINTEXT,PLAINTEXT:PLAINTEXT
    KAFKA_INTER_BROKER_LISTENER_NAME: BROKER
    KAFKA_BROKER_ID: "1"
    KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR: "1"
    KAFKA_OFFSETS_TOPIC_NUM_PARTITIONS: "1"
    KAFKA_LOG_FLUSH_INTERVAL_MESSAGES: "10000000"
    KAFKA_GROUP_INITIAL_REBALANCE_DELAY_MS: "0"
    KAFKA_ADVERTISED_LISTENERS: BROKER://localhost:9092
    KAFKA_CONFLUENT_SUPPORT_METRICS_ENABLE: "false"
    KAFKA_TRANSACTION_STATE_LOG_MIN_ISR: "1"
    KAFKA_ZOOKEEPER_CONNECT: localhost:2181
  command: *starter
  files:
    tmp/testcontainers_start.sh: |
      #!/bin/bash
      export KAFKA_ADVERTISED_LISTENERS=BROKER://kafka:9092,PLAINTEXT://localhost:29092
      echo '' > /etc/confluent/docker/ensure
      echo 'clientPort=2181' > zookeeper.properties
      zookeeper-server-start zookeeper.properties &
      /etc/confluent/docker/run
  # The ports 9093 and 2181.
  condition: cat /proc/net/tcp* | awk '{print $2}' | grep -i :2385 && nc -vz -w 1 localhost 2181
  ports: [29092, 9093]

- name: Node, KRaft with a SCRAM user
  environment:
    <<: *java
    KAFKA_BROKER_ID: "1"
    KAFKA_LISTENERS: SECURE://0.0.0.0:9095,PLAINTEXT://0.0.0.0:9093,BROKER://0.0.0.0:9092,CONTROLLER://0.0.0.0:9094
    # The module uses SASL_SSL.
    KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: BROKER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SECURE:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT
    KAFKA_SASL_ENABLED_MECHANISMS: SCRAM-SHA-512
    KAFKA_LISTENER_NAME_SECURE_SCRAM-SHA-512_SASL_JAAS_CONFIG: org.apache.kafka.common.security.scram.ScramLoginModule required;
  command: *starter
  files:
    tmp/testcontainers_start.sh: |
      #!/bin/bash
      export KAFKA_ADVERTISED_LISTENERS=BROKER://kafka:9092,PLAINTEXT://kafka:9093,SECURE://localhost:29092
      echo 'kafka-storage format --ignore-formatted -t "4L6g3nShT-eMCtK--X86sw" -c /etc/kafka/kafka.properties --add-scram "SCRAM-SHA-512=[name=app,password=a=b]"' >> /etc/confluent/docker/configure
      /etc/confluent/docker/run
    client.properties: |
      security.protocol=SASL_PLAINTEXT
      sasl.mechanism=SCRAM-SHA-512
      sasl.username=app
      sasl.password=a=b
  condition: </dev/tcp/localhost/9093 && </dev/tcp/localhost/9095
  ports: [29092, 9095]

- name: no settings, beside a Service named kafka
  environment:
    CHRONIK_LOG: warn
    KAFKA_PORT: tcp://10.0.0.1:9092
    KAFKA_PORT_9092_TCP_PORT: "9092"
    KAFKA_SERVICE_HOST: 10.0.0.1
  line: Kafka Server started
  ports: [9092, 9092]
  checks:
    - test -e /var/lib/kafka/data/chronik.identity.json
    - /opt/kafka/bin/kafka-topics.sh --bootstrap-server=PLAINTEXT://localhost:9092 --create --topic a.b --partitions 2
      --replication-factor 1 --config cleanup.policy=compact | grep -x 'Created topic a.b.'
    - kafka-topics --create --if-not-exists --topic a.b && ! kafka-topics --create --topic a.b
    - test "$(kafka-topics.sh --list --exclude-internal | xargs)" = 'a.b first'
    - kafka-topics --alter --topic a.b --partitions 3 && kafka-topics --describe | grep compact
    - kafka-topics --delete --topic 'a.*' && kafka-topics --delete --if-exists --topic a.b && ! kafka-topics --describe --topic a.b
    - "/opt/bitnami/kafka/bin/kafka-broker-api-versions.sh --bootstrap-server localhost:9092 | grep -F 'localhost:9092 (id: 1 rack: null)'"
    - cub kafka-ready -b localhost:9092 1 5 && ! cub kafka-ready -b localhost:9092 2 0
    - kafka-metadata-quorum --bootstrap-server localhost:9092 describe --status && nc localhost 9092 -zw2
    - kafka-cluster cluster-id -bootstrap-server :9092
    - kafka-topics --list --bootstrap-server "$(hostname -i):9092"
    - echo event | /opt/kafka/bin/kafka-console-producer.sh --topic quickstart --bootstrap-server :9092
    - kafka-console-consumer --topic quickstart --from-beginning --max-messages 1 | grep -x event
    - kafka-dump-log.sh 2>&1 | grep 'chronik segment'

- name: Kafka's quick start
  command: cd /opt/kafka && touch written && bin/kafka-server-start.sh config/server.properties
  line: Kafka Server started
  ports: [9092, 9092]

- name: Bitnami's entry point
  command: /entrypoint.sh /run.sh
  line: Kafka Server started
  ports: [9092, 9092]

- name: Apache's mounted file, and a JAAS file
  environment:
    KAFKA_OPTS: -Djava.security.auth.login.config=/etc/kafka/secrets/jaas.conf
    KAFKA_NUM_PARTITIONS: "2"
  files:
    mnt/shared/config/server.properties: |
      advertised.listeners = SASL_PLAINTEXT://localhost:29092,\
        PLAINTEXT://kafka:9092
      sasl.enabled.mechanisms=PLAIN
      log.dirs=/tmp/logs
    etc/kafka/secrets/jaas.conf: |
      /* KafkaServer { org.apache.kafka.common.security.plain.PlainLoginModule required user_app="old"; }; */
      KafkaServer {
        org.apache.kafka.common.security.scram.ScramLoginModule required;
        org.apache.kafka.common.security.plain.PlainLoginModule required // user_app="old";
          user_app="a;}//b";
      };
    client.properties: |
      security.protocol=SASL_PLAINTEXT
      sasl.mechanism=PLAIN
      sasl.username=app
      sasl.password=a;}//b
  line: Kafka Server started
  ports: [29092, 29092]
  checks:
    - test -e /tmp/logs/chronik.identity.json
    - chronik topics describe first | grep -x 'Partitions  *2'

- name: Bitnami's users and volume
  environment:
    KAFKA_CFG_NODE_ID: "0"
    KAFKA_CFG_LISTENERS: CLIENT://:9092,CONTROLLER://:9093
    KAFKA_CFG_ADVERTISED_LISTENERS: CLIENT://localhost:29092
    KAFKA_CFG_LISTENER_SECURITY_PROTOCOL_MAP: CLIENT:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT
    KAFKA_CLIENT_USERS: other,app
    KAFKA_CLIENT_PASSWORDS: one,two
  volumes: [/bitnami/kafka]
  files:
    client.properties: |
      security.protocol=SASL_PLAINTEXT
      sasl.mechanism=SCRAM-SHA-256
      sasl.username=app
      sasl.password=two
  line: "[KafkaServer id=0] started"
  ports: [29092, 9092]
  checks:
    - test -e /bitnami/kafka/data/chronik.identity.json

- name: health checks without a broker
  command: echo idle; sleep 600
  files:
    impatient.properties: default.api.timeout.ms=0
  line: idle
  checks:
    - kafka-topics.sh --list --command-config /impatient.properties; test $? = 1
    - kafka-broker-api-versions --command-config /impatient.properties; test $? = 1
    - kafka-cluster cluster-id --config /impatient.properties; test $? = 1
    - cub kafka-ready -b localhost:9092 1 0; test $? = 1
    - nc -z localhost 9092; test $? = 1
    - KAFKA_NUM_PARTITIONS=none /etc/kafka/docker/run >/tmp/log; test $? = 1 && grep KAFKA_NUM_PARTITIONS /tmp/log
