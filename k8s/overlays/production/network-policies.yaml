# This overlay allows these connections, in addition to those of the base and the components:
#
# | from | to | port |
# | --- | --- | --- |
# | the ingress | order-service | 50051 |
# | payment-service | the provider, outside | 443 |
# | order-service, inventory-service, payment-service | the JWKS URL | 443 |
# | order-service, inventory-service, payment-service, outbox-publisher, brew-tools | the collector | 4317 |
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: order-service-from-outside
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: order-service
  policyTypes: [Ingress]
  ingress:
    - from:
        # YOURS: the ingress controller or gateway that forwards external calls.
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: ingress
      ports:
        - port: 50051
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: to-provider-outside
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: payment-service
  policyTypes: [Egress]
  egress:
    - to:
        # YOURS: the provider's addresses, if it publishes them. This allows any public address.
        - ipBlock:
            cidr: 0.0.0.0/0
            except: [10.0.0.0/8, 172.16.0.0/12, 192.168.0.0/16, 169.254.0.0/16]
      ports:
        - port: 443
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: to-jwks
spec:
  podSelector:
    matchExpressions:
      - key: app.kubernetes.io/name
        operator: In
        values: [order-service, inventory-service, payment-service]
  policyTypes: [Egress]
  egress:
    - to:
        # YOURS: the identity provider's addresses, or a selector if it runs in the cluster. This allows any public address.
        - ipBlock:
            cidr: 0.0.0.0/0
            except: [10.0.0.0/8, 100.64.0.0/10, 172.16.0.0/12, 192.168.0.0/16, 169.254.0.0/16]
      ports:
        - port: 443
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: to-collector
spec:
  podSelector:
    matchExpressions:
      - key: app.kubernetes.io/name
        operator: In
        values: [order-service, inventory-service, payment-service, outbox-publisher, brew-tools]
  policyTypes: [Egress]
  egress:
    - to:
        # YOURS: the namespace of the trace collector.
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: observability
      ports:
        - port: 4317
