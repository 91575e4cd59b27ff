# The whole stack: `docker compose up --build --wait`, then open the console at http://127.0.0.1:8088.
#
#   --profile obs                        adds Prometheus with the alerts and Grafana with the dashboard
#   run --rm load                        places orders at a steady rate, then verifies the result
#   run --rm brew ...                    runs brewctl: order place latte=2, trace order-1, outbox status, verify
#   up --wait --scale outbox-publisher=3 runs three publishers
#   --profile '*' down -v                removes all containers and data
#
# Ports, passwords and the image tag are in .env. `make up` and `make trace-demo` also start postgres, kafka and jaeger
# from this file, individually and on other ports. See docs/shop/compose.md.
name: brew

x-orders-db: &orders-db postgres://order_service:${BREW_ORDER_SERVICE_PASSWORD}@postgres:5432/order_service
x-inventory-db: &inventory-db postgres://inventory_service:${BREW_INVENTORY_SERVICE_PASSWORD}@postgres:5432/inventory_service
x-payments-db: &payments-db postgres://payment_service:${BREW_PAYMENT_SERVICE_PASSWORD}@postgres:5432/payment_service
x-gateway-db: &gateway-db postgres://payment_gateway:${BREW_PAYMENT_GATEWAY_PASSWORD}@postgres:5432/payment_gateway

# Settings for every container.
x-any: &any
  security_opt: [no-new-privileges:true]
  cap_drop: [ALL]
  logging:
    driver: json-file
    options: { max-size: 10m, max-file: "3" }

# Settings for long-running containers. Their memory limits total 3 GB, with one publisher and without the `obs` profile.
x-server: &server
  <<: *any
  restart: unless-stopped
  # Must exceed drain_grace_ms (at most 15 s), within which each service exits.
  stop_grace_period: 30s

x-health: &health
  interval: 10s
  timeout: 5s
  retries: 3
  start_period: 60s

x-ours: &ours
  read_only: true
  tmpfs: [/tmp]
  # brew/* on Docker Hub does not belong to this project, so .env allows pulling only when BREW_REGISTRY is set.
  pull_policy: ${BREW_PULL_POLICY:-never}

x-build: &build
  context: .
  args:
    VERSION: ${BREW_VERSION:-dev}
    PROFILE: ${BREW_PROFILE:-quick}
    RUNTIME_IMAGE: ${BREW_RUNTIME_IMAGE:-gcr.io/distroless/cc-debian13:nonroot}

x-service: &service
  <<: [*server, *ours]
  mem_limit: 96m

# Docker passes its client's proxy settings to every container, but all plain HTTP calls stay inside the stack.
# no_proxy would not be enough, because BusyBox wget in the health checks ignores it. https_proxy still applies.
x-no-proxy: &no-proxy { http_proxy: "", HTTP_PROXY: "", all_proxy: "", ALL_PROXY: "" }

x-service-env: &service-env
  <<: *no-proxy
  BREW__ADMIN__ADDRESS: 0.0.0.0:9100
  # Services never wait for Jaeger. They drop the spans that it does not accept.
  OTEL_EXPORTER_OTLP_ENDPOINT: http://jaeger:4317
  # Fewer malloc arenas retain less freed memory.
  MALLOC_ARENA_MAX: 2

# Migrates one database to this version's schema. A second run changes nothing.
x-migration: &migration
  <<: [*any, *ours]
  command: [migrate]
  restart: "no"
  mem_limit: 64m
  depends_on:
    postgres: { condition: service_healthy }

x-cli: &cli
  <<: [*any, *ours]
  image: ${BREW_REGISTRY:-brew}/brew:${BREW_VERSION:-dev}
  # The init process forwards signals, so that Ctrl-C stops the command.
  init: true
  restart: "no"
  mem_limit: 256m

# The temporary file of `brewctl verify` would count as memory on a tmpfs.
x-verifier: &verifier
  <<: *cli
  tmpfs: []
  volumes: [/tmp]

x-cli-env: &cli-env
  <<: *no-proxy
  # `brewctl verify` reads every database, so it logs in as the superuser.
  DATABASE_URL: postgres://brew:${BREW_POSTGRES_PASSWORD}@postgres:5432/postgres
  KAFKA_BROKERS: kafka:9092
  BREW_ORDER_SERVICE: http://order-service:50051
  BREW_INVENTORY_SERVICE: http://inventory-service:50052
  JAEGER_URL: http://jaeger:16686
  # The address in printed trace links, for a browser on the host.
  JAEGER_LINK: http://127.0.0.1:${BREW_JAEGER_PORT}
  OTEL_EXPORTER_OTLP_ENDPOINT: http://jaeger:4317

services:
  order-service:
    <<: *service
    image: ${BREW_REGISTRY:-brew}/order-service:${BREW_VERSION:-dev}
    build: { <<: *build, target: order-service }
    environment:
      <<: *service-env
      BREW__DATABASE__URL: *orders-db
      BREW__KAFKA__BROKERS: kafka:9092
      BREW__GRPC__ADDRESS: 0.0.0.0:50051
    ports:
      - "127.0.0.1:${BREW_ORDER_PORT}:50051"
    healthcheck:
      <<: *health
      test: [CMD, order-service, healthcheck]
    depends_on:
      postgres: { condition: service_healthy }
      kafka: { condition: service_healthy }
      topics: { condition: service_completed_successfully }
      migrate-orders: { condition: service_completed_successfully }

  inventory-service:
    <<: *service
    image: ${BREW_REGISTRY:-brew}/inventory-service:${BREW_VERSION:-dev}
    build: { <<: *build, target: inventory-service }
    environment:
      <<: *service-env
      BREW__DATABASE__URL: *inventory-db
      BREW__KAFKA__BROKERS: kafka:9092
      BREW__GRPC__ADDRESS: 0.0.0.0:50052
    ports:
      - "127.0.0.1:${BREW_INVENTORY_PORT}:50052"
    healthcheck:
      <<: *health
      test: [CMD, inventory-service, healthcheck]
    depends_on:
      postgres: { condition: service_healthy }
      kafka: { condition: service_healthy }
      topics: { condition: service_completed_successfully }
      migrate-inventory: { condition: service_completed_successfully }

  payment-service:
    <<: *service
    image: ${BREW_REGISTRY:-brew}/payment-service:${BREW_VERSION:-dev}
    build: { <<: *build, target: payment-service }
    environment:
      <<: *service-env
      BREW__DATABASE__URL: *payments-db
      BREW__KAFKA__BROKERS: kafka:9092
      BREW__GRPC__ADDRESS: 0.0.0.0:50053
      BREW__GATEWAY__URL: http://payment-gateway:8080
    ports:
      - "127.0.0.1:${BREW_PAYMENT_PORT}:50053"
    healthcheck:
      <<: *health
      test: [CMD, payment-service, healthcheck]
    # The gateway is not a dependency, because a real payment provider is external and may be down.
    depends_on:
      postgres: { condition: service_healthy }
      kafka: { condition: service_healthy }
      topics: { condition: service_completed_successfully }
      migrate-payments: { condition: service_completed_successfully }

  payment-gateway:
    <<: *service
    image: ${BREW_REGISTRY:-brew}/payment-gateway:${BREW_VERSION:-dev}
    build: { <<: *build, target: payment-gateway }
    environment:
      <<: *service-env
      BREW__DATABASE__URL: *gateway-db
      BREW__HTTP__ADDRESS: 0.0.0.0:8080
    ports:
      - "127.0.0.1:${BREW_GATEWAY_PORT}:8080"
    healthcheck:
      <<: *health
      test: [CMD, payment-gateway, healthcheck]
    depends_on:
      postgres: { condition: service_healthy }
      migrate-gateway: { condition: service_completed_successfully }

  # The publisher has no host port, so it can scale to any number of replicas.
  outbox-publisher:
    <<: *service
    image: ${BREW_REGISTRY:-brew}/outbox-publisher:${BREW_VERSION:-dev}
    build: { <<: *build, target: outbox-publisher }
    environment:
      <<: *service-env
      BREW__KAFKA__BROKERS: kafka:9092
      BREW__SOURCES__ORDERS__URL: postgres://outbox_publisher:${BREW_OUTBOX_PUBLISHER_PASSWORD}@postgres:5432/order_service
      BREW__SOURCES__INVENTORY__URL: postgres://outbox_publisher:${BREW_OUTBOX_PUBLISHER_PASSWORD}@postgres:5432/inventory_service
      BREW__SOURCES__PAYMENTS__URL: postgres://outbox_publisher:${BREW_OUTBOX_PUBLISHER_PASSWORD}@postgres:5432/payment_service
    healthcheck:
      <<: *health
      test: [CMD, outbox-publisher, healthcheck]
    mem_limit: 160m
    depends_on:
      postgres: { condition: service_healthy }
      kafka: { condition: service_healthy }
      topics: { condition: service_completed_successfully }
      migrate-orders: { condition: service_completed_successfully }
      migrate-inventory: { condition: service_completed_successfully }
      migrate-payments: { condition: service_completed_successfully }

  # Development mode needs no token, so the port must stay on loopback.
  console:
    <<: *service
    image: ${BREW_REGISTRY:-brew}/brew:${BREW_VERSION:-dev}
    command:
      - console
      - --listen=0.0.0.0:8088
      - --development
      - --metrics=http://order-service:9100
      - --metrics=http://inventory-service:9100
      - --metrics=http://payment-service:9100
    environment: *cli-env
    ports:
      - "127.0.0.1:${BREW_CONSOLE_PORT:-8088}:8088"
    healthcheck:
      <<: *health
      test: [CMD, brew, console, "--listen=0.0.0.0:8088", --healthcheck]
    # The crash lab runs a publisher as a child process.
    init: true
    mem_limit: 160m
    depends_on:
      order-service: { condition: service_healthy }

  migrate-orders:
    <<: *migration
    image: ${BREW_REGISTRY:-brew}/order-service:${BREW_VERSION:-dev}
    environment: { BREW__DATABASE__URL: *orders-db }

  migrate-inventory:
    <<: *migration
    image: ${BREW_REGISTRY:-brew}/inventory-service:${BREW_VERSION:-dev}
    environment: { BREW__DATABASE__URL: *inventory-db }

  migrate-payments:
    <<: *migration
    image: ${BREW_REGISTRY:-brew}/payment-service:${BREW_VERSION:-dev}
    environment: { BREW__DATABASE__URL: *payments-db }

  migrate-gateway:
    <<: *migration
    image: ${BREW_REGISTRY:-brew}/payment-gateway:${BREW_VERSION:-dev}
    environment: { BREW__DATABASE__URL: *gateway-db }

  topics:
    <<: *cli
    # Builds the image for every service that uses it. Two builds of one tag can fail with "image already exists".
    build: { <<: *build, target: brew }
    command: [topics]
    environment: { KAFKA_BROKERS: kafka:9092 }
    mem_limit: 64m
    depends_on:
      kafka: { condition: service_healthy }

  postgres:
    <<: *server
    image: &postgres-image postgres:17-bookworm
    # The image runs init scripts as the user postgres, which cannot read a checkout made with umask 077. Root copies it first.
    entrypoint:
      - sh
      - -c
      - install -m 644 /checkout/postgres/roles.sql /docker-entrypoint-initdb.d/ && exec docker-entrypoint.sh "$$@"
      - sh
    command:
      - postgres
      - --wal_level=logical
      # The memory limit covers this many connections (docs/operations/planning.md).
      - --max_connections=${BREW_POSTGRES_CONNECTIONS:-220}
      - --max_replication_slots=100
      - --max_wal_senders=100
      - --shared_preload_libraries=pg_stat_statements
      # `brewctl local up --fast` turns these off for tests, and raises the memory limits of Postgres and Kafka.
      - --fsync=${BREW_POSTGRES_DURABLE:-on}
      - --full_page_writes=${BREW_POSTGRES_DURABLE:-on}
      - --synchronous_commit=${BREW_POSTGRES_DURABLE:-on}
    environment:
      POSTGRES_USER: brew
      POSTGRES_PASSWORD: ${BREW_POSTGRES_PASSWORD}
      POSTGRES_DB: postgres
      ORDER_SERVICE_PASSWORD: ${BREW_ORDER_SERVICE_PASSWORD}
      INVENTORY_SERVICE_PASSWORD: ${BREW_INVENTORY_SERVICE_PASSWORD}
      PAYMENT_SERVICE_PASSWORD: ${BREW_PAYMENT_SERVICE_PASSWORD}
      PAYMENT_GATEWAY_PASSWORD: ${BREW_PAYMENT_GATEWAY_PASSWORD}
      OUTBOX_PUBLISHER_PASSWORD: ${BREW_OUTBOX_PUBLISHER_PASSWORD}
    ports:
      - "127.0.0.1:${BREW_POSTGRES_PORT}:5432"
    volumes:
      - postgres:/var/lib/postgresql/data
      - ./deploy/postgres:/checkout/postgres:ro,z
    healthcheck:
      <<: *health
      # The check uses TCP, because the server listens only on its Unix socket while it initialises the database.
      test: [CMD, pg_isready, --host=127.0.0.1, --username=brew, --dbname=postgres]
    # The image's entrypoint changes the volume's owner to postgres, then switches to that user.
    cap_add: [CHOWN, DAC_OVERRIDE, FOWNER, SETGID, SETUID]
    read_only: true
    tmpfs: [/tmp, /var/run/postgresql, /docker-entrypoint-initdb.d]
    shm_size: 128m
    mem_limit: ${BREW_POSTGRES_MEMORY:-1280m}

  kafka:
    <<: *server
    image: apache/kafka:4.1.0
    environment:
      # The outboxes store this id, so it must not change. It equals the image's default, which older volumes have.
      CLUSTER_ID: 5L6g3nShT-eMCtK--X86sw
      # Setting any of these variables discards the image's default configuration, so all are listed.
      KAFKA_NODE_ID: 1
      KAFKA_PROCESS_ROLES: broker,controller
      KAFKA_CONTROLLER_QUORUM_VOTERS: 1@localhost:9093
      KAFKA_LISTENERS: INSIDE://:9092,CONTROLLER://:9093,HOST://:9094
      KAFKA_ADVERTISED_LISTENERS: INSIDE://kafka:9092,HOST://127.0.0.1:${BREW_KAFKA_PORT}
      KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: INSIDE:PLAINTEXT,CONTROLLER:PLAINTEXT,HOST:PLAINTEXT
      KAFKA_INTER_BROKER_LISTENER_NAME: INSIDE
      KAFKA_CONTROLLER_LISTENER_NAMES: CONTROLLER
      KAFKA_LOG_DIRS: /var/lib/kafka/data
      KAFKA_AUTO_CREATE_TOPICS_ENABLE: "false"
      KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR: 1
      KAFKA_TRANSACTION_STATE_LOG_REPLICATION_FACTOR: 1
      KAFKA_TRANSACTION_STATE_LOG_MIN_ISR: 1
      # A single broker gains nothing from the default of 50, and its first client waits while they are created.
      KAFKA_OFFSETS_TOPIC_NUM_PARTITIONS: 5
      KAFKA_TRANSACTION_STATE_LOG_NUM_PARTITIONS: 5
      KAFKA_SHARE_COORDINATOR_STATE_TOPIC_REPLICATION_FACTOR: 1
      KAFKA_SHARE_COORDINATOR_STATE_TOPIC_MIN_ISR: 1
      KAFKA_GROUP_INITIAL_REBALANCE_DELAY_MS: 0
      # The heap is half of the memory limit. The rest is for the JVM itself and the page cache.
      KAFKA_HEAP_OPTS: -Xms256m -Xmx384m
    ports:
      - "127.0.0.1:${BREW_KAFKA_PORT}:9094"
    volumes:
      - kafka:/var/lib/kafka/data
    healthcheck:
      <<: *health
      # Sends a raw ApiVersions request, because each of Kafka's command-line tools would start a JVM.
      test:
        - CMD
        - bash
        - -c
        - >-
          exec 3<>/dev/tcp/127.0.0.1/9092
          && printf '\0\0\0\12\0\22\0\0\0\0\0\1\0\0' >&3
          && [ "$$(head -c 4 <&3 | wc -c)" -eq 4 ]
    # The root file system stays writable, because the entrypoint writes its configuration next to the program. The
    # image declares these two unused volumes. Without tmpfs, `down -v` would leave them behind once the container was
    # recreated.
    tmpfs: [/etc/kafka/secrets, /mnt/shared/config]
    mem_limit: ${BREW_KAFKA_MEMORY:-768m}

  jaeger:
    <<: *server
    # Uses Jaeger's built-in configuration, with in-memory storage, but keeps only the traces that fit its memory.
    image: jaegertracing/jaeger:2.13.0
    command: [--set=extensions.jaeger_storage.backends.some_storage.memory.max_traces=1000]
    environment:
      <<: *no-proxy
      GOMEMLIMIT: 240MiB
    ports:
      - "127.0.0.1:${BREW_JAEGER_PORT}:16686"
      - "127.0.0.1:${BREW_OTLP_PORT}:4317"
    healthcheck:
      <<: *health
      test: [CMD, wget, --quiet, --output-document=/dev/null, http://localhost:13133/status]
    read_only: true
    tmpfs: [/tmp]
    mem_limit: 320m

  # Copies the configuration of Prometheus and Grafana into a volume, because their users may be unable to read the checkout.
  obs-config:
    <<: *any
    profiles: [obs]
    # Any image with a shell would do. The stack already has this one.
    image: *postgres-image
    entrypoint: [sh, -c, "rm -rf /etc/brew/* && cp -R /checkout/* /etc/brew && chmod -R a+rX /etc/brew"]
    volumes:
      - obs-config:/etc/brew
      - ./deploy/prometheus:/checkout/prometheus:ro,z
      - ./deploy/grafana:/checkout/grafana:ro,z
    cap_add: [DAC_OVERRIDE]
    network_mode: none
    read_only: true
    # Prevents an anonymous volume for the image's data directory.
    tmpfs: [/var/lib/postgresql/data]
    restart: "no"
    mem_limit: 32m

  prometheus:
    <<: *server
    profiles: [obs]
    image: prom/prometheus:v2.53.3
    command:
      - --config.file=/etc/brew/prometheus/prometheus.yml
      - --storage.tsdb.path=/prometheus
      - --storage.tsdb.retention.time=2d
    environment:
      <<: *no-proxy
      GOMEMLIMIT: 200MiB
    ports:
      - "127.0.0.1:${BREW_PROMETHEUS_PORT}:9090"
    volumes:
      - prometheus:/prometheus
      - obs-config:/etc/brew:ro
    healthcheck:
      <<: *health
      test: [CMD, wget, --quiet, --output-document=/dev/null, http://localhost:9090/-/ready]
    read_only: true
    tmpfs: [/tmp]
    mem_limit: 256m
    depends_on:
      obs-config: { condition: service_completed_successfully }

  grafana:
    <<: *server
    profiles: [obs]
    image: grafana/grafana:12.1.1
    environment:
      <<: *no-proxy
      GOMEMLIMIT: 200MiB
      # Anyone who can reach the port can view the dashboard.
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_AUTH_ANONYMOUS_ORG_ROLE: Viewer
      GF_SECURITY_ADMIN_PASSWORD: ${BREW_GRAFANA_PASSWORD}
      GF_PATHS_PROVISIONING: /etc/brew/grafana/provisioning
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/brew/grafana/brew.json
      GF_ANALYTICS_REPORTING_ENABLED: "false"
      GF_ANALYTICS_CHECK_FOR_UPDATES: "false"
      GF_ANALYTICS_CHECK_FOR_PLUGIN_UPDATES: "false"
    ports:
      - "127.0.0.1:${BREW_GRAFANA_PORT}:3000"
    volumes:
      - grafana:/var/lib/grafana
      - obs-config:/etc/brew:ro
    healthcheck:
      <<: *health
      test: [CMD, wget, --quiet, --output-document=/dev/null, http://localhost:3000/api/health]
    mem_limit: 256m
    depends_on:
      prometheus: { condition: service_healthy }

  load:
    <<: *verifier
    profiles: [load]
    command: [load, --rate, "${BREW_LOAD_RATE}", --duration, "${BREW_LOAD_DURATION}"]
    environment: *cli-env
    # Orders wait until the other services are up. If `load` depended on the publishers, `run` would scale them back to
    # one.
    depends_on:
      order-service: { condition: service_healthy }

  # Needs a running stack. It has no dependencies, so that it does not start a container that was stopped on purpose.
  brew:
    <<: *verifier
    profiles: [tools]
    environment: *cli-env

volumes:
  postgres:
  kafka:
  obs-config:
  prometheus:
  grafana:
