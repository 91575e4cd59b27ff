apiVersion: postgresql.cnpg.io/v1
kind: Cluster
metadata:
  name: brew-postgres
  labels:
    app.kubernetes.io/name: brew-postgres
# YOURS: add a backup to your own storage (spec.plugins and a ScheduledBackup), and set the sizes.
spec:
  instances: 3
  # YOURS: pin a minor version.
  imageName: ghcr.io/cloudnative-pg/postgresql:17-standard-trixie
  # An update promotes a standby that has already been updated. By default, it would restart the primary.
  primaryUpdateMethod: switchover
  # A smart shutdown refuses new connections and waits for the open ones, by default for 180 s. Brew's never end.
  smartShutdownTimeout: 5
  inheritedMetadata:
    labels:
      app.kubernetes.io/part-of: brew
      # The network policies in the base select Postgres by this label.
      brew/part: postgres
  postgresql:
    parameters:
      # The memory limit covers this many connections (docs/operations/planning.md).
      max_connections: "400"
      # An unread slot must not fill the disk. At this size Postgres invalidates it, and the publisher recreates it.
      max_slot_wal_keep_size: 10GB
      # Slot synchronization needs both.
      hot_standby_feedback: "on"
      sync_replication_slots: "on"
    # Each role can connect only to its own databases, and only over TLS. The operator's own rules come before these.
    # YOURS: add any other client before the last line.
    pg_hba:
      - hostssl order_service order_service,order_service_owner,outbox_publisher,brew_tools all scram-sha-256
      - hostssl inventory_service inventory_service,inventory_service_owner,outbox_publisher,brew_tools all scram-sha-256
      - hostssl payment_service payment_service,payment_service_owner,outbox_publisher,brew_tools all scram-sha-256
      - hostssl postgres brew_tools all scram-sha-256
      - host all all all reject
    synchronous:
      # A commit waits for one standby, so that a failover cannot lose an event that is already in Kafka.
      method: any
      number: 1
      dataDurability: required
  replicationSlots:
    highAvailability:
      enabled: true
      # Copies the CDC slots to the standbys. The operator also lists every standby in synchronized_standby_slots, so CDC
      # never publishes a commit that a standby lacks. The operator rejects that setting under `parameters`.
      synchronizeLogicalDecoding: true
  # The operator's pods meet the `restricted` Pod Security Standard by default.
  managed:
    # The same roles as in deploy/postgres/production/roles.sql. A role must be listed before its members.
    roles:
      - name: order_service_outbox
      - name: order_service_owner
        login: true
        passwordSecret:
          name: order-service-owner
        inRoles: [order_service_outbox]
      - name: order_service
        login: true
        passwordSecret:
          name: order-service-database
      - name: inventory_service_outbox
      - name: inventory_service_owner
        login: true
        passwordSecret:
          name: inventory-service-owner
        inRoles: [inventory_service_outbox]
      - name: inventory_service
        login: true
        passwordSecret:
          name: inventory-service-database
      - name: payment_service_outbox
      - name: payment_service_owner
        login: true
        passwordSecret:
          name: payment-service-owner
        inRoles: [payment_service_outbox]
      - name: payment_service
        login: true
        passwordSecret:
          name: payment-service-database
      - name: outbox_publisher
        login: true
        passwordSecret:
          name: outbox-publisher-databases
        # These roles own only the outbox tables. Partition maintenance needs ownership.
        inRoles: [order_service_outbox, inventory_service_outbox, payment_service_outbox]
        # CDC needs this attribute. If it were granted manually, the operator would revoke it.
        replication: true
      - name: brew_tools
        login: true
        passwordSecret:
          name: brew-tools-database
        inRoles: [order_service, inventory_service, payment_service, order_service_outbox, inventory_service_outbox, payment_service_outbox]
  storage:
    size: 50Gi
  walStorage:
    size: 20Gi
  resources:
    requests:
      cpu: "1"
      memory: 3Gi
    limits:
      memory: 3Gi
  affinity:
    podAntiAffinityType: preferred
    topologyKey: topology.kubernetes.io/zone
