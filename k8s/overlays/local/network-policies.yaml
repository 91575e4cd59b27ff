# This overlay allows these connections, in addition to those of the base and components/tools:
#
# | from | to | port |
# | --- | --- | --- |
# | payment-gateway | postgres | 5432 |
# | order-service, inventory-service, payment-service, outbox-publisher, payment-gateway, client | jaeger | 4317 |
# | client | jaeger | 16686 |
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: local-client
spec:
  podSelector:
    matchLabels:
      brew/part: client
  policyTypes: [Egress]
  egress:
    - to:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: jaeger
      ports:
        - port: 4317
        - port: 16686
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: local-payment-gateway
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: payment-gateway
  policyTypes: [Egress]
  egress:
    - to:
        - podSelector:
            matchLabels:
              brew/part: postgres
      ports:
        - port: 5432
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: local-postgres
spec:
  podSelector:
    matchLabels:
      brew/part: postgres
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: payment-gateway
      ports:
        - port: 5432
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: to-jaeger
spec:
  podSelector:
    matchExpressions:
      - key: app.kubernetes.io/name
        operator: In
        values: [order-service, inventory-service, payment-service, outbox-publisher, payment-gateway]
  policyTypes: [Egress]
  egress:
    - to:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: jaeger
      ports:
        - port: 4317
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: jaeger
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: jaeger
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels:
              brew/part: client
        - podSelector:
            matchExpressions:
              - key: app.kubernetes.io/name
                operator: In
                values: [order-service, inventory-service, payment-service, outbox-publisher, payment-gateway]
      ports:
        - port: 4317
    - from:
        - podSelector:
            matchLabels:
              brew/part: client
      ports:
        - port: 16686
