# Kafka by the operator Strimzi (1.2 or later, whose API is v1): three nodes, three copies of each partition, two of which must
# have a record before it counts. The topics are resources, so the topics Job goes.
#
# Brew's clients give no name unless they are told to (`kafka.client`). So the listener is plain, there are no KafkaUsers with
# rights of their own, and network policies say who reaches it. Where that is not enough, add a listener with TLS and a login.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - kafka.yaml
  - topics.yaml
  - network-policies.yaml
configMapGenerator:
  - name: brew-config
    behavior: merge
    literals:
      - BREW__KAFKA__BROKERS=brew-kafka-bootstrap:9092
patches:
  - target:
      kind: Job|ServiceAccount
      labelSelector: app.kubernetes.io/name=topics
    patch: |
      $patch: delete
      apiVersion: v1
      kind: any
      metadata:
        name: any
