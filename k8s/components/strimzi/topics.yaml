# The same topics as `brewctl topics` creates. docs/shop/runbook.md describes how to add partitions.
apiVersion: kafka.strimzi.io/v1
kind: KafkaTopic
metadata:
  name: brew.orders.v1
  labels:
    strimzi.io/cluster: brew
spec:
  partitions: 6
  replicas: 3
  config:
    # One week. The services' inbox.retention_ms must exceed this value plus segment.ms.
    retention.ms: 604800000
    max.message.bytes: 1000000
    min.insync.replicas: 2
---
apiVersion: kafka.strimzi.io/v1
kind: KafkaTopic
metadata:
  name: brew.inventory.v1
  labels:
    strimzi.io/cluster: brew
spec:
  partitions: 6
  replicas: 3
  config:
    retention.ms: 604800000
    max.message.bytes: 1000000
    min.insync.replicas: 2
---
apiVersion: kafka.strimzi.io/v1
kind: KafkaTopic
metadata:
  name: brew.payments.v1
  labels:
    strimzi.io/cluster: brew
spec:
  partitions: 6
  replicas: 3
  config:
    retention.ms: 604800000
    max.message.bytes: 1000000
    min.insync.replicas: 2
---
apiVersion: kafka.strimzi.io/v1
kind: KafkaTopic
metadata:
  name: brew.orders.v1.inventory-service.dlq
  labels:
    strimzi.io/cluster: brew
spec:
  partitions: 6
  replicas: 3
  config:
    retention.ms: 604800000
    # The size limit leaves room for the dead letter headers on a record of the maximum size.
    max.message.bytes: 1065536
    min.insync.replicas: 2
---
apiVersion: kafka.strimzi.io/v1
kind: KafkaTopic
metadata:
  name: brew.orders.v1.payment-service.dlq
  labels:
    strimzi.io/cluster: brew
spec:
  partitions: 6
  replicas: 3
  config:
    retention.ms: 604800000
    max.message.bytes: 1065536
    min.insync.replicas: 2
---
apiVersion: kafka.strimzi.io/v1
kind: KafkaTopic
metadata:
  name: brew.inventory.v1.order-service.dlq
  labels:
    strimzi.io/cluster: brew
spec:
  partitions: 6
  replicas: 3
  config:
    retention.ms: 604800000
    max.message.bytes: 1065536
    min.insync.replicas: 2
---
apiVersion: kafka.strimzi.io/v1
kind: KafkaTopic
metadata:
  name: brew.payments.v1.order-service.dlq
  labels:
    strimzi.io/cluster: brew
spec:
  partitions: 6
  replicas: 3
  config:
    retention.ms: 604800000
    max.message.bytes: 1065536
    min.insync.replicas: 2
---
apiVersion: kafka.strimzi.io/v1
kind: KafkaTopic
metadata:
  name: brew.progress.order-service
  labels:
    strimzi.io/cluster: brew
spec:
  partitions: 4
  replicas: 3
  config:
    # Compaction keeps each lane's newest record forever, and every record for at least a week.
    cleanup.policy: compact
    min.compaction.lag.ms: 604800000
    min.insync.replicas: 2
---
apiVersion: kafka.strimzi.io/v1
kind: KafkaTopic
metadata:
  name: brew.progress.inventory-service
  labels:
    strimzi.io/cluster: brew
spec:
  partitions: 4
  replicas: 3
  config:
    # Compaction keeps each lane's newest record forever, and every record for at least a week.
    cleanup.policy: compact
    min.compaction.lag.ms: 604800000
    min.insync.replicas: 2
---
apiVersion: kafka.strimzi.io/v1
kind: KafkaTopic
metadata:
  name: brew.progress.payment-service
  labels:
    strimzi.io/cluster: brew
spec:
  partitions: 4
  replicas: 3
  config:
    # Compaction keeps each lane's newest record forever, and every record for at least a week.
    cleanup.policy: compact
    min.compaction.lag.ms: 604800000
    min.insync.replicas: 2
