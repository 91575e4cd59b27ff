# An application with Brew's publisher, receiver and console, for development. Copy this file, and replace `app`.
# The passwords are public, and all ports are on loopback. Brew's manual explains the images, in docs/outbox/develop.md.
#
# `brewctl dev` starts its Postgres and Kafka from this file too.

x-environment: &environment
  DATABASE_URL: postgresql://brew:brew@postgres:5432/app?schema=brew
  KAFKA_BROKERS: kafka:9092

x-token: &token
  BREW__HANDLER__TOKEN: ${BREW__HANDLER__TOKEN:-development-only}

x-health: &health
  interval: 10s
  timeout: 5s
  start_period: 60s

# Every start waits for a check of each server. Podman up to 5.7 has no setting for more frequent checks at the start.
x-server-health: &server-health
  <<: *health
  interval: 1s
  retries: 30

x-brew: &brew
  # brew/* on Docker Hub does not belong to this project. With your own BREW_REGISTRY, set BREW_PULL_POLICY=missing.
  pull_policy: ${BREW_PULL_POLICY:-never}
  environment: *environment
  # This exceeds drain_grace_ms, within which Brew's programs exit.
  stop_grace_period: 30s
  restart: unless-stopped
  depends_on:
    migrate: { condition: service_completed_successfully }
    topics: { condition: service_completed_successfully }

services:
  app:
    build: .
    environment:
      <<: [*environment, *token]
      # Drivers refuse ?schema=. Without this search path, the role `brew` would create its tables in Brew's schema.
      DATABASE_URL: postgresql://brew:brew@postgres:5432/app?options=-csearch_path%3Dpublic
    ports: ["127.0.0.1:${BREW_APP_PORT:-8000}:8000"]
    healthcheck:
      <<: *health
      test: [CMD, python3, -c, "import http.client as h; c = h.HTTPConnection('127.0.0.1:8000'); c.request('GET', '/'); c.getresponse()"]
    depends_on:
      migrate: { condition: service_completed_successfully }

  publisher:
    <<: *brew
    image: ${BREW_REGISTRY:-brew}/outbox-publisher:${BREW_VERSION:-dev}
    healthcheck: { <<: *health, test: [CMD, outbox-publisher, healthcheck] }

  receiver:
    <<: *brew
    image: ${BREW_REGISTRY:-brew}/inbox-receiver:${BREW_VERSION:-dev}
    command: [--consumer=app, --topic=ratings, "--url=http://app:8000/events", --print-deliveries]
    environment:
      <<: [*environment, *token]
    healthcheck: { <<: *health, test: [CMD, inbox-receiver, healthcheck] }

  # Development mode needs no token. `docker compose exec console brewctl ...` runs any command.
  console:
    <<: *brew
    image: ${BREW_REGISTRY:-brew}/brew:${BREW_VERSION:-dev}
    command: [console, "--listen=0.0.0.0:8088", --development]
    init: true
    ports: ["127.0.0.1:${BREW_CONSOLE_PORT:-8089}:8088"]
    healthcheck: { <<: *health, test: [CMD, brewctl, console, --healthcheck] }

  migrate:
    <<: *brew
    image: ${BREW_REGISTRY:-brew}/outbox-publisher:${BREW_VERSION:-dev}
    command: [migrate, --inbox, --name=app, --no-second-outbox]
    restart: "no"
    depends_on:
      postgres: { condition: service_healthy }

  topics:
    <<: *brew
    image: ${BREW_REGISTRY:-brew}/brew:${BREW_VERSION:-dev}
    command: [topics, --topic=ratings]
    restart: "no"
    depends_on:
      kafka: { condition: service_healthy }

  postgres:
    image: postgres:17-bookworm
    command: [postgres, --wal_level=logical]
    environment: { POSTGRES_USER: brew, POSTGRES_PASSWORD: brew, POSTGRES_DB: app }
    ports: ["127.0.0.1:${BREW_POSTGRES_PORT:-25432}:5432"]
    volumes: ["postgres:/var/lib/postgresql/data"]
    # The check uses TCP, because the server listens only on its Unix socket while it initialises the database.
    healthcheck: { <<: *server-health, test: [CMD, pg_isready, --host=127.0.0.1, --username=brew, --dbname=app] }

  kafka:
    image: apache/kafka:4.1.0
    environment:
      # The outbox stores this id, so it must not change. `brewctl dev` passes its own.
      CLUSTER_ID: ${BREW_KAFKA_CLUSTER_ID:-5L6g3nShT-eMCtK--X86sw}
      KAFKA_NODE_ID: 1
      KAFKA_PROCESS_ROLES: broker,controller
      KAFKA_CONTROLLER_QUORUM_VOTERS: 1@localhost:9093
      KAFKA_LISTENERS: INSIDE://:9092,CONTROLLER://:9093,HOST://:9094
      KAFKA_ADVERTISED_LISTENERS: INSIDE://kafka:9092,HOST://127.0.0.1:${BREW_KAFKA_PORT:-29092}
      KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: INSIDE:PLAINTEXT,CONTROLLER:PLAINTEXT,HOST:PLAINTEXT
      KAFKA_INTER_BROKER_LISTENER_NAME: INSIDE
      KAFKA_CONTROLLER_LISTENER_NAMES: CONTROLLER
      KAFKA_LOG_DIRS: /var/lib/kafka/data
      KAFKA_AUTO_CREATE_TOPICS_ENABLE: "false"
      KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR: 1
      KAFKA_OFFSETS_TOPIC_NUM_PARTITIONS: 5
      KAFKA_TRANSACTION_STATE_LOG_REPLICATION_FACTOR: 1
      KAFKA_TRANSACTION_STATE_LOG_MIN_ISR: 1
      KAFKA_GROUP_INITIAL_REBALANCE_DELAY_MS: 0
      KAFKA_HEAP_OPTS: -Xmx512m
      # A small broker starts sooner with these.
      KAFKA_JVM_PERFORMANCE_OPTS: -XX:+UseSerialGC -XX:TieredStopAtLevel=1
    ports: ["127.0.0.1:${BREW_KAFKA_PORT:-29092}:9094"]
    volumes: ["kafka:/var/lib/kafka/data"]
    # The image declares these unused volumes, which a recreated container would leave behind.
    tmpfs: [/etc/kafka/secrets, /mnt/shared/config]
    healthcheck: { <<: *server-health, test: [CMD, bash, -c, "exec 3<>/dev/tcp/127.0.0.1/9092"] }

volumes:
  postgres:
  kafka:
