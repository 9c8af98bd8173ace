# A cluster of three brokers: docker compose -f examples/compose/three-brokers.yaml run --rm topics
# Clients use localhost:9092 on this machine, and kafka-1:9092 in other containers. See docs/start/tests.md.
x-broker: &broker
  image: ${CHRONIK_IMAGE:-localhost/chronik-dev:dev}
  healthcheck:
    test: [CMD, chronik, cluster, health, --min-brokers, "3"]
    interval: 1s
    retries: 30

x-settings: &settings
  # Tools in these containers use localhost:9092, so that port must lead to addresses that containers can reach.
  KAFKA_LISTENERS: CONTAINERS://:9092,HOST://:29092,CONTROLLER://:9093
  KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: CONTAINERS:PLAINTEXT,HOST:PLAINTEXT,CONTROLLER:PLAINTEXT
  KAFKA_CONTROLLER_LISTENER_NAMES: CONTROLLER
  KAFKA_CONTROLLER_QUORUM_VOTERS: 1@kafka-1:9093,2@kafka-2:9093,3@kafka-3:9093
  KAFKA_GROUP_INITIAL_REBALANCE_DELAY_MS: 0

services:
  kafka-1:
    <<: *broker
    ports:
      - 127.0.0.1:9092:29092
    environment:
      <<: *settings
      KAFKA_NODE_ID: 1
      KAFKA_ADVERTISED_LISTENERS: CONTAINERS://kafka-1:9092,HOST://localhost:9092
    volumes:
      - data-1:/var/lib/kafka/data

  kafka-2:
    <<: *broker
    ports:
      - 127.0.0.1:9093:29092
    environment:
      <<: *settings
      KAFKA_NODE_ID: 2
      KAFKA_ADVERTISED_LISTENERS: CONTAINERS://kafka-2:9092,HOST://localhost:9093
    volumes:
      - data-2:/var/lib/kafka/data

  kafka-3:
    <<: *broker
    ports:
      - 127.0.0.1:9094:29092
    environment:
      <<: *settings
      KAFKA_NODE_ID: 3
      KAFKA_ADVERTISED_LISTENERS: CONTAINERS://kafka-3:9092,HOST://localhost:9094
    volumes:
      - data-3:/var/lib/kafka/data

  topics:
    # It runs only when it is named: `up --wait` takes a service that ends for a failure.
    profiles: [setup]
    image: ${CHRONIK_IMAGE:-localhost/chronik-dev:dev}
    command: chronik topics create orders --partitions 3 --replication-factor 3 --if-not-exists --bootstrap kafka-1:9092
    depends_on:
      kafka-1:
        condition: service_healthy
      kafka-2:
        condition: service_healthy
      kafka-3:
        condition: service_healthy

volumes:
  data-1:
  data-2:
  data-3:
