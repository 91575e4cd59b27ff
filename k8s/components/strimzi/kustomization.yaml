# Kafka from the Strimzi operator (1.2 or later): three nodes, replication factor 3 and min.insync.replicas 2.
# The only listener requires SCRAM over TLS, so the overlay also needs the kafka-login component.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - kafka.yaml
  - topics.yaml
  - users.yaml
  - network-policies.yaml
configMapGenerator:
  - name: brew-config
    behavior: merge
    literals:
      - BREW__KAFKA__BROKERS=brew-kafka-bootstrap:9092
patches:
  # The Topic Operator creates the topics, so the topics Job and its Kafka user are removed.
  - target:
      kind: Job|ServiceAccount
      labelSelector: app.kubernetes.io/name=topics
    patch: |
      $patch: delete
      apiVersion: v1
      kind: any
      metadata:
        name: any
  - patch: |
      $patch: delete
      apiVersion: kafka.strimzi.io/v1
      kind: KafkaUser
      metadata:
        name: brew-topics
