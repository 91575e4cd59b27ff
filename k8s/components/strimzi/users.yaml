# One Kafka user for each program, with only the permissions that it needs. Read and Write imply Describe.
# `make test-privileges` checks these ACLs on a real broker, and `make test-soak` runs the shop with them.
apiVersion: kafka.strimzi.io/v1
kind: KafkaUser
metadata:
  name: order-service
  labels:
    strimzi.io/cluster: brew
spec:
  authentication:
    type: scram-sha-512
  authorization:
    type: simple
    acls:
      # The service compares the retention of each consumed topic with inbox.retention_ms.
      - resource: {type: topic, name: brew.inventory.v1, patternType: literal}
        operations: [Read, DescribeConfigs]
      - resource: {type: topic, name: brew.payments.v1, patternType: literal}
        operations: [Read, DescribeConfigs]
      # The restore check reads the service's own events and dead letters. Add Write here for relay.in_process.
      - resource: {type: topic, name: brew.orders.v1, patternType: literal}
        operations: [Read]
      - resource: {type: topic, name: brew.inventory.v1.order-service.dlq, patternType: literal}
        operations: [Read, Write]
      - resource: {type: topic, name: brew.payments.v1.order-service.dlq, patternType: literal}
        operations: [Read, Write]
      - resource: {type: group, name: order-service, patternType: literal}
        operations: [Read]
      # The stall check fetches the offsets that the other services commit to these groups.
      - resource: {type: group, name: brew.answered.inventory-service, patternType: literal}
        operations: [Describe]
      - resource: {type: group, name: brew.answered.payment-service, patternType: literal}
        operations: [Describe]
      # Backpressure checks whether the other services' groups have members.
      - resource: {type: group, name: inventory-service, patternType: literal}
        operations: [Describe]
      - resource: {type: group, name: payment-service, patternType: literal}
        operations: [Describe]
      # Topic readers look up this group's coordinator. They never join the group or commit to it.
      - resource: {type: group, name: brew-reader, patternType: literal}
        operations: [Describe]
---
apiVersion: kafka.strimzi.io/v1
kind: KafkaUser
metadata:
  name: inventory-service
  labels:
    strimzi.io/cluster: brew
spec:
  authentication:
    type: scram-sha-512
  authorization:
    type: simple
    acls:
      # The service compares the retention of each consumed topic with inbox.retention_ms.
      - resource: {type: topic, name: brew.orders.v1, patternType: literal}
        operations: [Read, DescribeConfigs]
      # The restore check reads the service's own events and dead letters.
      - resource: {type: topic, name: brew.inventory.v1, patternType: literal}
        operations: [Read]
      - resource: {type: topic, name: brew.orders.v1.inventory-service.dlq, patternType: literal}
        operations: [Read, Write]
      - resource: {type: group, name: inventory-service, patternType: literal}
        operations: [Read]
      # The service reports its progress to order-service by committing offsets to this group.
      - resource: {type: group, name: brew.answered.inventory-service, patternType: literal}
        operations: [Read]
      # Topic readers look up this group's coordinator. They never join the group or commit to it.
      - resource: {type: group, name: brew-reader, patternType: literal}
        operations: [Describe]
---
apiVersion: kafka.strimzi.io/v1
kind: KafkaUser
metadata:
  name: payment-service
  labels:
    strimzi.io/cluster: brew
spec:
  authentication:
    type: scram-sha-512
  authorization:
    type: simple
    acls:
      # The service compares the retention of each consumed topic with inbox.retention_ms.
      - resource: {type: topic, name: brew.orders.v1, patternType: literal}
        operations: [Read, DescribeConfigs]
      # The restore check reads the service's own events and dead letters.
      - resource: {type: topic, name: brew.payments.v1, patternType: literal}
        operations: [Read]
      - resource: {type: topic, name: brew.orders.v1.payment-service.dlq, patternType: literal}
        operations: [Read, Write]
      - resource: {type: group, name: payment-service, patternType: literal}
        operations: [Read]
      # The service reports its progress to order-service by committing offsets to this group.
      - resource: {type: group, name: brew.answered.payment-service, patternType: literal}
        operations: [Read]
      # Topic readers look up this group's coordinator. They never join the group or commit to it.
      - resource: {type: group, name: brew-reader, patternType: literal}
        operations: [Describe]
---
apiVersion: kafka.strimzi.io/v1
kind: KafkaUser
metadata:
  name: outbox-publisher
  labels:
    strimzi.io/cluster: brew
spec:
  authentication:
    type: scram-sha-512
  authorization:
    type: simple
    acls:
      # The publisher reads only to check whether a restore of its database has undone a change of partition count.
      - resource: {type: topic, name: brew.orders.v1, patternType: literal}
        operations: [Read, Write, DescribeConfigs]
      - resource: {type: topic, name: brew.inventory.v1, patternType: literal}
        operations: [Read, Write, DescribeConfigs]
      - resource: {type: topic, name: brew.payments.v1, patternType: literal}
        operations: [Read, Write, DescribeConfigs]
      # Only exactly-once delivery needs the remaining rules.
      - resource: {type: topic, name: brew.progress., patternType: prefix}
        operations: [Read, Write]
      - resource: {type: transactionalId, name: brew-relay-, patternType: prefix}
        operations: [Write]
      # Topic readers look up this group's coordinator. They never join the group or commit to it.
      - resource: {type: group, name: brew-reader, patternType: literal}
        operations: [Describe]
---
apiVersion: kafka.strimzi.io/v1
kind: KafkaUser
metadata:
  name: brew-topics
  labels:
    strimzi.io/cluster: brew
spec:
  authentication:
    type: scram-sha-512
  authorization:
    type: simple
    acls:
      # `brewctl topics` creates missing topics. It never changes or deletes one.
      - resource: {type: topic, name: brew., patternType: prefix}
        operations: [Create, Describe]
      # It reads the brokers' default replication.
      - resource: {type: cluster}
        operations: [DescribeConfigs]
---
apiVersion: kafka.strimzi.io/v1
kind: KafkaUser
metadata:
  name: brew-operator
  labels:
    strimzi.io/cluster: brew
spec:
  authentication:
    type: scram-sha-512
  authorization:
    type: simple
    acls:
      # `brewctl dlq redrive` writes a dead letter back to its event topic. `brewctl outbox verify` reads cleanup.policy.
      - resource: {type: topic, name: brew.orders.v1, patternType: literal}
        operations: [Read, Write, DescribeConfigs]
      - resource: {type: topic, name: brew.inventory.v1, patternType: literal}
        operations: [Read, Write, DescribeConfigs]
      - resource: {type: topic, name: brew.payments.v1, patternType: literal}
        operations: [Read, Write, DescribeConfigs]
      # The console writes an unresolved dead letter again before the topic's retention deletes it.
      - resource: {type: topic, name: brew.inventory.v1.order-service.dlq, patternType: literal}
        operations: [Read, Write, DescribeConfigs]
      - resource: {type: topic, name: brew.payments.v1.order-service.dlq, patternType: literal}
        operations: [Read, Write, DescribeConfigs]
      - resource: {type: topic, name: brew.orders.v1.inventory-service.dlq, patternType: literal}
        operations: [Read, Write, DescribeConfigs]
      - resource: {type: topic, name: brew.orders.v1.payment-service.dlq, patternType: literal}
        operations: [Read, Write, DescribeConfigs]
      # The console shows the lag of each consumer, and `brewctl outbox repartition` must find every group.
      - resource: {type: group, name: "*", patternType: literal}
        operations: [Describe]
      - resource: {type: cluster}
        operations: [Describe]
