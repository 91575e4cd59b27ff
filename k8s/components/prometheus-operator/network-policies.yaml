# | from | to | port |
# | --- | --- | --- |
# | Prometheus | order-service, inventory-service, payment-service, outbox-publisher | 9100 |
# | Prometheus | postgres | 9187 |
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: metrics
spec:
  podSelector:
    matchExpressions:
      - key: app.kubernetes.io/name
        operator: In
        values: [order-service, inventory-service, payment-service, outbox-publisher]
  policyTypes: [Ingress]
  ingress:
    - from:
        # YOURS: the namespace of Prometheus.
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: monitoring
          podSelector:
            matchLabels:
              app.kubernetes.io/name: prometheus
      ports:
        - port: 9100
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: postgres-metrics
spec:
  podSelector:
    matchLabels:
      cnpg.io/cluster: brew-postgres
  policyTypes: [Ingress]
  ingress:
    - from:
        # YOURS: the namespace of Prometheus.
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: monitoring
          podSelector:
            matchLabels:
              app.kubernetes.io/name: prometheus
      ports:
        - port: 9187
