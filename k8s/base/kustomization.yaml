# Brew's own parts, for any cluster: nothing in here needs a custom resource.
#
# What an overlay brings: Postgres and Kafka as `brew-postgres` and `brew-kafka` (or other names, in brew-config and the
# Secrets), whose pods have the label `brew/part`, and a Secret for each service. Who may talk to whom is a table in
# network-policies.yaml.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: brew
resources:
  - namespace.yaml
  - release.yaml
  - network-policies.yaml
  - jobs.yaml
  - order-service.yaml
  - inventory-service.yaml
  - payment-service.yaml
  - outbox-publisher.yaml
labels:
  - pairs:
      app.kubernetes.io/part-of: brew
      app.kubernetes.io/managed-by: kustomize
    includeTemplates: true
configMapGenerator:
  # For the four services, the topics Job and the tools pod. A service does not start with a BREW__ setting that it lacks.
  - name: brew-config
    literals:
      - BREW__KAFKA__BROKERS=brew-kafka:9092
      # Fewer heaps for freed memory to lie about in.
      - MALLOC_ARENA_MAX=2
  - name: payment-service-config
    literals:
      - BREW__GATEWAY__URL=http://payment-gateway:8080
