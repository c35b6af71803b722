# Containers as people write them for other images of Kafka. Only the image's name differs.
services:
  mounted:
    image: ringlog:test
    volumes: ["./server.properties:/mnt/shared/config/server.properties:ro"]
  bitnami:
    image: ringlog:test
    ports: ["9092:9092"]
    volumes: ["data:/bitnami"]
    environment:
      KAFKA_CFG_NODE_ID: 0
      KAFKA_CFG_PROCESS_ROLES: controller,broker
      KAFKA_CFG_CONTROLLER_QUORUM_VOTERS: 0@bitnami:9093
      KAFKA_CFG_LISTENERS: HOST://:9092,CONTROLLER://:9093,INSIDE://:19092
      KAFKA_CFG_ADVERTISED_LISTENERS: HOST://localhost:9092,INSIDE://bitnami:19092
      KAFKA_CFG_LISTENER_SECURITY_PROTOCOL_MAP: HOST:SASL_PLAINTEXT,INSIDE:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT
      KAFKA_CLIENT_USERS: alice
      KAFKA_CLIENT_PASSWORDS: secret
  tools:
    image: ringlog:test
    command: [tail, -f, /dev/null]
  first:
    image: ringlog:test
    environment: {KAFKA_BROKER_ID: 0, KAFKA_ZOOKEEPER_CONNECT: "zookeeper:2181"}
  second:
    image: ringlog:test
    environment: {KAFKA_BROKER_ID: 1, KAFKA_ZOOKEEPER_CONNECT: "zookeeper:2181"}
volumes:
  data:
