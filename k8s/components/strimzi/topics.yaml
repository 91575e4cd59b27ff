# As `brewctl topics` would make them. The number of partitions stays as it is: it says which order goes where, and services are not
# ready when it is another than theirs (docs/operations/runbook.md has the way to more).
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
    # A week; what services remember of events (inbox.retention_ms) must be longer, by segment.ms besides.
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
    # Room for the reason beside a record that is itself as large as can be.
    retention.ms: 604800000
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
    # The newest record of each lane stays for ever, all of them for a week.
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
    # The newest record of each lane stays for ever, all of them for a week.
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
    # The newest record of each lane stays for ever, all of them for a week.
    cleanup.policy: compact
    min.compaction.lag.ms: 604800000
    min.insync.replicas: 2
