apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: brew
spec:
  # The alerts select the services by job="brew".
  jobLabel: app.kubernetes.io/part-of
  selector:
    matchExpressions:
      - key: app.kubernetes.io/name
        operator: In
        values: [order-service, inventory-service, payment-service, outbox-publisher]
  podMetricsEndpoints:
    - port: admin
      path: /metrics
      interval: 15s
---
# Scrapes CloudNativePG's instances. It matches nothing without the cloudnative-pg component.
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: brew-postgres
spec:
  selector:
    matchLabels:
      cnpg.io/cluster: brew-postgres
  podMetricsEndpoints:
    - port: metrics
      interval: 30s
