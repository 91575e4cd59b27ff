# The whole stack in a cluster of one's own: kind, minikube, k3d, one node, with nothing installed in it. `make k8s-up` builds the
# images, loads them, and applies this. Postgres, Kafka and Jaeger are one pod each, and passwords can be read by everybody:
# for development only.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: brew
resources:
  - ../../base
  # roles.sql as the ConfigMap postgres-init
  - ../../../deploy/postgres
  - postgres.yaml
  - kafka.yaml
  - jaeger.yaml
  - payment-gateway.yaml
  - network-policies.yaml
components:
  - ../../components/tools
labels:
  - pairs:
      app.kubernetes.io/part-of: brew
      app.kubernetes.io/managed-by: kustomize
    includeTemplates: true
configMapGenerator:
  - name: brew-config
    behavior: merge
    literals:
      # Nobody waits for it: spans that it does not take are dropped.
      - OTEL_EXPORTER_OTLP_ENDPOINT=http://jaeger:4317
secretGenerator:
  # Postgres takes the passwords when its volume is made; later ones must be told to it by hand.
  - name: brew-postgres
    literals:
      - POSTGRES_USER=brew
      - POSTGRES_PASSWORD=brew
      - ORDER_SERVICE_PASSWORD=order-service
      - INVENTORY_SERVICE_PASSWORD=inventory-service
      - PAYMENT_SERVICE_PASSWORD=payment-service
      - PAYMENT_GATEWAY_PASSWORD=payment-gateway
      - OUTBOX_PUBLISHER_PASSWORD=outbox-publisher
  - name: order-service-database
    literals:
      - uri=postgres://order_service:order-service@brew-postgres:5432/order_service
  - name: inventory-service-database
    literals:
      - uri=postgres://inventory_service:inventory-service@brew-postgres:5432/inventory_service
  - name: payment-service-database
    literals:
      - uri=postgres://payment_service:payment-service@brew-postgres:5432/payment_service
  - name: payment-gateway-database
    literals:
      - uri=postgres://payment_gateway:payment-gateway@brew-postgres:5432/payment_gateway
  - name: outbox-publisher-databases
    literals:
      - orders-uri=postgres://outbox_publisher:outbox-publisher@brew-postgres:5432/order_service
      - inventory-uri=postgres://outbox_publisher:outbox-publisher@brew-postgres:5432/inventory_service
      - payments-uri=postgres://outbox_publisher:outbox-publisher@brew-postgres:5432/payment_service
  # The superuser: `brewctl verify` looks at every database, the provider's, too.
  - name: brew-tools-database
    literals:
      - uri=postgres://brew:brew@brew-postgres:5432/postgres
patches:
  - target:
      kind: Deployment
      name: brew-tools
    patch: |
      - op: add
        path: /spec/template/spec/containers/0/env/-
        value:
          name: JAEGER_URL
          value: http://jaeger:16686
      # What a person opens, with a port-forward.
      - op: add
        path: /spec/template/spec/containers/0/env/-
        value:
          name: JAEGER_LINK
          value: http://127.0.0.1:16686
      - op: add
        path: /spec/template/spec/containers/0/env/-
        value:
          name: OTEL_EXPORTER_OTLP_ENDPOINT
          value: http://jaeger:4317
  # A laptop has few cores to give away.
  - target:
      kind: Deployment
      labelSelector: app.kubernetes.io/component in (service, worker)
    patch: |
      - op: replace
        path: /spec/template/spec/containers/0/resources/requests/cpu
        value: 20m
