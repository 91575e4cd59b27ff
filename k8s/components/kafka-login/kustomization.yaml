# Logs every workload in to Kafka as its own user, with SCRAM over TLS.
#
# It needs one Secret per user, named after the user, with the key `password`. It also needs the brokers' CA certificate as
# `ca.crt` in the Secret brew-cluster-ca-cert. Strimzi creates all of them. For another Kafka cluster, create them yourself.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
configMapGenerator:
  - name: brew-config
    behavior: merge
    literals:
      - BREW__KAFKA__CLIENT__SECURITY_PROTOCOL=SASL_SSL
      - BREW__KAFKA__CLIENT__SASL_MECHANISM=SCRAM-SHA-512
      - BREW__KAFKA__CLIENT__SASL_PASSWORD__FILE=/etc/brew/kafka/password
      - BREW__KAFKA__CLIENT__SSL_CA_LOCATION=/etc/brew/kafka/ca.crt
patches:
  - path: services.yaml
  # A patch with a target is skipped if the overlay lacks that workload.
  - path: tools.yaml
    target: { kind: Deployment, name: brew-tools }
  - path: topics.yaml
    target: { kind: Job, labelSelector: app.kubernetes.io/name=topics }
