# Three brokers on this machine, for development: docker compose -f packaging/compose.yaml up --wait
# Clients on this machine connect to localhost:9092, and containers in the same network to broker-1:19092. The console is at
# http://localhost:9644. Nobody has to log in, and every container in the network can act as a node.
name: ringlog

x-broker: &broker
  build:
    context: ..
    dockerfile: packaging/Containerfile
  command: [start]
  restart: unless-stopped
  # A stopping broker hands over its partitions and answers the last requests.
  stop_grace_period: 60s
  # The broker derives memory.bytes from this limit.
  mem_limit: 1g
  read_only: true
  cap_drop: [ALL]

x-settings: &settings
  RINGLOG_CLUSTER_ID: R8bQ1lFhTSmZ0gqYc2m4Zw
  RINGLOG_COORDINATOR_VOTERS: 1@broker-1:19093,2@broker-2:19093,3@broker-3:19093
  RINGLOG_PEER_LISTEN: 0.0.0.0:19093
  RINGLOG_LISTENERS: INSIDE://:19092,OUTSIDE://:9092
  RINGLOG_LISTENER_SECURITY_PROTOCOL_MAP: INSIDE:PLAINTEXT,OUTSIDE:PLAINTEXT
  RINGLOG_ADMIN_LISTEN: 0.0.0.0:9644
  RINGLOG_ADMIN_LOCAL_CLIENTS: published
  # For the commands in a container. The listener on port 9092 advertises addresses that only work outside.
  RINGLOG_BOOTSTRAP: localhost:19092
  RINGLOG_SHARDS: "1"
  RINGLOG_DEFAULT_REPLICATION_FACTOR: "3"
  RINGLOG_MIN_INSYNC_REPLICAS: "2"

services:
  broker-1:
    <<: *broker
    environment:
      <<: *settings
      RINGLOG_NODE_ID: "1"
      RINGLOG_PEER_ADVERTISED: broker-1:19093
      RINGLOG_ADVERTISED_LISTENERS: INSIDE://broker-1:19092,OUTSIDE://localhost:9092
    ports: ["127.0.0.1:9092:9092", "127.0.0.1:9644:9644"]
    volumes: ["broker-1:/var/lib/ringlog"]
  broker-2:
    <<: *broker
    environment:
      <<: *settings
      RINGLOG_NODE_ID: "2"
      RINGLOG_PEER_ADVERTISED: broker-2:19093
      RINGLOG_ADVERTISED_LISTENERS: INSIDE://broker-2:19092,OUTSIDE://localhost:9093
    ports: ["127.0.0.1:9093:9092", "127.0.0.1:9645:9644"]
    volumes: ["broker-2:/var/lib/ringlog"]
  broker-3:
    <<: *broker
    environment:
      <<: *settings
      RINGLOG_NODE_ID: "3"
      RINGLOG_PEER_ADVERTISED: broker-3:19093
      RINGLOG_ADVERTISED_LISTENERS: INSIDE://broker-3:19092,OUTSIDE://localhost:9094
    ports: ["127.0.0.1:9094:9092", "127.0.0.1:9646:9644"]
    volumes: ["broker-3:/var/lib/ringlog"]

volumes:
  broker-1:
  broker-2:
  broker-3:
