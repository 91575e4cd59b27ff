# A template for a cluster that runs CloudNativePG, Strimzi, KEDA and the Prometheus operator. Copy it, and replace every value
# marked YOURS, here and in the components. It contains no Secrets; docs/operations/kubernetes.md lists the ones to create.
#
# To use your own Postgres or Kafka, leave out its component and add a network policy that allows egress to it.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: brew
resources:
  - ../../base
  - network-policies.yaml
components:
  - ../../components/tools
  - ../../components/cloudnative-pg
  - ../../components/strimzi
  - ../../components/kafka-login
  - ../../components/grpc-security
  - ../../components/keda
  - ../../components/prometheus-operator
labels:
  - pairs:
      app.kubernetes.io/part-of: brew
      app.kubernetes.io/managed-by: kustomize
  # YOURS, with each release
  - pairs:
      app.kubernetes.io/version: 0.1.0
    fields:
      - path: metadata/labels
        kind: Deployment
        create: true
      - path: spec/template/metadata/labels
        kind: Deployment
        create: true
# YOURS, with each release: set the registry, and prefer a `digest` to a tag.
images:
  - name: brew/order-service
    newName: registry.example.com/brew/order-service
    newTag: 0.1.0
  - name: brew/inventory-service
    newName: registry.example.com/brew/inventory-service
    newTag: 0.1.0
  - name: brew/payment-service
    newName: registry.example.com/brew/payment-service
    newTag: 0.1.0
  - name: brew/outbox-publisher
    newName: registry.example.com/brew/outbox-publisher
    newTag: 0.1.0
  - name: brew/brew
    newName: registry.example.com/brew/brew
    newTag: 0.1.0
configMapGenerator:
  - name: brew-config
    behavior: merge
    literals:
      # YOURS: the trace collector. One trace in ten is sampled, unless the caller has already made the sampling
      # decision.
      - OTEL_EXPORTER_OTLP_ENDPOINT=http://otel-collector.observability.svc:4317
      - OTEL_TRACES_SAMPLER=parentbased_traceidratio
      - OTEL_TRACES_SAMPLER_ARG=0.1
  - name: payment-service-config
    behavior: merge
    literals:
      # YOURS: the payment provider.
      - BREW__GATEWAY__URL=https://payments.example.com
patches:
  # YOURS, with each release: the suffix of the Jobs' names.
  - patch: |
      apiVersion: v1
      kind: ConfigMap
      metadata:
        name: release
      data:
        name: 0-1-0
  # The provider is outside the cluster (network-policies.yaml), so these policies would match no provider pod.
  - target:
      kind: NetworkPolicy
      name: provider|to-provider
    patch: |
      $patch: delete
      apiVersion: networking.k8s.io/v1
      kind: NetworkPolicy
      metadata:
        name: any
  # YOURS: the minimum replica count.
  - target:
      kind: HorizontalPodAutoscaler
      name: order-service
    patch: |
      - op: replace
        path: /spec/minReplicas
        value: 3
replacements:
  - source:
      kind: ConfigMap
      name: release
      fieldPath: data.name
    targets:
      - select:
          kind: Job
        fieldPaths:
          - metadata.name
        options:
          delimiter: "-"
          index: 2
