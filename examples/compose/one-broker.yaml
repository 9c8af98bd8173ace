# One broker: docker compose -f examples/compose/one-broker.yaml run --rm topics
# Clients use localhost:9092 on this machine, and kafka:19092 in other containers. See docs/start/tests.md.
services:
  kafka:
    image: ${CHRONIK_IMAGE:-localhost/chronik-dev:dev}
    ports:
      - 127.0.0.1:9092:9092
    environment:
      KAFKA_LISTENERS: CONTAINERS://:19092,HOST://:9092
      KAFKA_ADVERTISED_LISTENERS: CONTAINERS://kafka:19092,HOST://localhost:9092
      KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: CONTAINERS:PLAINTEXT,HOST:PLAINTEXT
      KAFKA_GROUP_INITIAL_REBALANCE_DELAY_MS: 0
    volumes:
      - data:/var/lib/kafka/data
    healthcheck:
      test: [CMD, chronik, cluster, health]
      interval: 1s
      retries: 30

  topics:
    # It runs only when it is named: `up --wait` takes a service that ends for a failure.
    profiles: [setup]
    image: ${CHRONIK_IMAGE:-localhost/chronik-dev:dev}
    command: chronik topics create orders --partitions 3 --if-not-exists --bootstrap kafka:19092
    depends_on:
      kafka:
        condition: service_healthy

volumes:
  data:
