# A broker as people write it for apache/kafka. Only the image's name differs.
services:
  broker:
    image: ringlog:test
    hostname: broker
    ports: ["9092:9092"]
    volumes: ["data:/var/lib/kafka/data"]
    environment:
      CLUSTER_ID: 4L6g3nShT-eMCtK--X86sw
      KAFKA_NODE_ID: 1
      KAFKA_PROCESS_ROLES: broker,controller
      KAFKA_LISTENERS: CONTROLLER://:29093,PLAINTEXT_HOST://:9092,PLAINTEXT://broker:19092
      KAFKA_ADVERTISED_LISTENERS: PLAINTEXT_HOST://localhost:9092,PLAINTEXT://broker:19092
      KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,PLAINTEXT_HOST:PLAINTEXT
      KAFKA_CONTROLLER_LISTENER_NAMES: CONTROLLER
      KAFKA_CONTROLLER_QUORUM_VOTERS: 1@broker:29093
      KAFKA_INTER_BROKER_LISTENER_NAME: PLAINTEXT
      KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR: 1
      KAFKA_TRANSACTION_STATE_LOG_REPLICATION_FACTOR: 1
      KAFKA_TRANSACTION_STATE_LOG_MIN_ISR: 1
      KAFKA_SHARE_COORDINATOR_STATE_TOPIC_REPLICATION_FACTOR: 1
      KAFKA_SHARE_COORDINATOR_STATE_TOPIC_MIN_ISR: 1
      KAFKA_GROUP_INITIAL_REBALANCE_DELAY_MS: 0
      KAFKA_LOG_DIRS: /var/lib/kafka/data
      KAFKA_LOG_RETENTION_HOURS: 24
      KAFKA_NUM_PARTITIONS: 3
      KAFKA_HEAP_OPTS: -Xmx512m
    healthcheck:
      test: nc -zv localhost 9092 -w 2 && /opt/kafka/bin/kafka-broker-api-versions.sh --bootstrap-server localhost:9092
      interval: 1s
      retries: 60
  topics:
    image: ringlog:test
    depends_on:
      broker: {condition: service_healthy}
    entrypoint: [/bin/sh, -ec]
    command:
      - |
        /opt/kafka/bin/kafka-topics.sh --bootstrap-server broker:19092 --create --if-not-exists --topic orders \
            --partitions 2 --replication-factor 1 --config retention.ms=3600000
        /opt/kafka/bin/kafka-topics.sh --bootstrap-server=broker:19092 --list | grep -x orders
        echo hello | /opt/kafka/bin/kafka-console-producer.sh --bootstrap-server broker:19092 --topic orders
        /opt/kafka/bin/kafka-topics.sh --bootstrap-server broker:19092 --delete --if-exists --topic missing
        /opt/kafka/bin/kafka-topics.sh --bootstrap-server broker:19092 --describe --exclude-internal
        echo hello | /opt/kafka/bin/kafka-console-producer.sh --bootstrap-server broker:19092 --topic new
volumes:
  data:
