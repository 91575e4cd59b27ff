# The whole stack for a local single-node cluster, such as kind, minikube or k3d. It needs no add-ons. `make k8s-up`
# builds and loads the images, then applies this overlay. Use it only for development: Postgres, Kafka and Jaeger have
# one pod each, and the passwords are public.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: brew
resources:
  - ../../base
  # Provides roles.sql as the ConfigMap postgres-init.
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
      # Services never wait for Jaeger. They drop the spans that it does not accept.
      - OTEL_EXPORTER_OTLP_ENDPOINT=http://jaeger:4317
secretGenerator:
  # Postgres reads the passwords only when its volume is created. Apply later changes to it manually.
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
  # This is the superuser, because `brewctl verify` reads every database, including the provider's.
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
      # The address in printed trace links. It needs a port forward.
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
  - target:
      kind: Deployment
      labelSelector: app.kubernetes.io/component in (service, worker)
    patch: |
      # Lowers the CPU requests to fit the few cores of a laptop.
      - op: replace
        path: /spec/template/spec/containers/0/resources/requests/cpu
        value: 20m
      # `make k8s-scale` sends SIGKILL from inside the pod. Linux would ignore that signal for a program that is PID 1.
      - op: add
        path: /spec/template/spec/shareProcessNamespace
        value: true
