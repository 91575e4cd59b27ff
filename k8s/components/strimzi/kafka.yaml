apiVersion: kafka.strimzi.io/v1
kind: KafkaNodePool
metadata:
  name: node
  labels:
    strimzi.io/cluster: brew
spec:
  replicas: 3
  # Combined roles suit a small cluster. A larger cluster should have a separate pool of controllers.
  roles: [controller, broker]
  storage:
    type: jbod
    volumes:
      - id: 0
        type: persistent-claim
        size: 50Gi
        kraftMetadata: shared
        deleteClaim: false
  jvmOptions:
    -Xms: 1g
    -Xmx: 1g
  resources:
    requests:
      cpu: 500m
      # The memory beyond the heap is for the page cache.
      memory: 3Gi
    limits:
      memory: 3Gi
  template:
    pod:
      metadata:
        labels:
          app.kubernetes.io/part-of: brew
          # The network policies in the base select Kafka by this label.
          brew/part: kafka
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        # The image's user belongs to this group, and can therefore write to the volumes.
        fsGroup: 0
        seccompProfile:
          type: RuntimeDefault
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              strimzi.io/cluster: brew
              strimzi.io/pool-name: node
    kafkaContainer:
      securityContext:
        allowPrivilegeEscalation: false
        capabilities:
          drop: [ALL]
    initContainer:
      securityContext:
        allowPrivilegeEscalation: false
        capabilities:
          drop: [ALL]
---
apiVersion: kafka.strimzi.io/v1
kind: Kafka
metadata:
  name: brew
spec:
  kafka:
    # Each Strimzi release supports only a few Kafka versions. Strimzi 1.2 added this one.
    version: 4.3.1
    metadataVersion: 4.3-IV0
    listeners:
      - name: tls
        port: 9092
        type: internal
        tls: true
        authentication:
          type: scram-sha-512
        # Without this list, the operator's own network policy admits every pod.
        networkPolicyPeers:
          - podSelector:
              matchExpressions:
                - key: app.kubernetes.io/name
                  operator: In
                  values: [order-service, inventory-service, payment-service, outbox-publisher, brew-tools]
    # Denies everything that the ACLs in users.yaml do not allow.
    authorization:
      type: simple
    # YOURS: enable this to spread each partition's replicas over zones. Brokers then run only on nodes that have the label.
    # rack:
    #   topologyKey: topology.kubernetes.io/zone
    config:
      auto.create.topics.enable: "false"
      default.replication.factor: 3
      min.insync.replicas: 2
      offsets.topic.replication.factor: 3
      transaction.state.log.replication.factor: 3
      transaction.state.log.min.isr: 2
  entityOperator:
    topicOperator:
      resources:
        requests:
          cpu: 50m
          memory: 384Mi
        limits:
          memory: 384Mi
    userOperator:
      resources:
        requests:
          cpu: 50m
          memory: 384Mi
        limits:
          memory: 384Mi
    template:
      pod:
        metadata:
          labels:
            app.kubernetes.io/part-of: brew
        enableServiceLinks: false
        securityContext:
          runAsNonRoot: true
          seccompProfile:
            type: RuntimeDefault
      topicOperatorContainer:
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop: [ALL]
      userOperatorContainer:
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop: [ALL]
