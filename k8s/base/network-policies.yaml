# default-deny blocks all traffic except the connections below. Responses need no rule. Neither do the kubelet's probes,
# because a node can always reach its own pods.
#
# | from | to | port |
# | --- | --- | --- |
# | every pod | DNS | 53 UDP, 53 TCP |
# | client | order-service | 50051 |
# | client | inventory-service | 50052 |
# | order-service, inventory-service, payment-service, outbox-publisher | postgres | 5432 |
# | order-service, inventory-service, payment-service, outbox-publisher | kafka | 9092 |
# | migrations | postgres | 5432 |
# | topics | kafka | 9092 |
# | payment-service | provider | 8080 |
#
# postgres, kafka, provider and client are values of the pod label `brew/part`, which an overlay assigns. The other
# names are values of `app.kubernetes.io/name`. Each connection needs an egress rule and an ingress rule. Overlays and
# components list their additional connections in tables like this one.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: default-deny
spec:
  podSelector: {}
  policyTypes: [Ingress, Egress]
---
# A cluster with a node-local DNS cache needs that cache's label or address here.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: dns
spec:
  podSelector: {}
  policyTypes: [Egress]
  egress:
    - to:
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: kube-system
          podSelector:
            matchLabels:
              k8s-app: kube-dns
      ports:
        - port: 53
          protocol: UDP
        # DNS uses TCP for responses that do not fit in a UDP datagram.
        - port: 53
          protocol: TCP
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: client
spec:
  podSelector:
    matchLabels:
      brew/part: client
  policyTypes: [Egress]
  egress:
    - to:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: order-service
      ports:
        - port: 50051
    - to:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: inventory-service
      ports:
        - port: 50052
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: order-service
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: order-service
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels:
              brew/part: client
      ports:
        - port: 50051
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: inventory-service
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: inventory-service
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels:
              brew/part: client
      ports:
        - port: 50052
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: to-postgres
spec:
  podSelector:
    matchExpressions:
      - key: app.kubernetes.io/name
        operator: In
        values: [order-service, inventory-service, payment-service, outbox-publisher, migrations]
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
  name: postgres
spec:
  podSelector:
    matchLabels:
      brew/part: postgres
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchExpressions:
              - key: app.kubernetes.io/name
                operator: In
                values: [order-service, inventory-service, payment-service, outbox-publisher, migrations]
      ports:
        - port: 5432
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: to-kafka
spec:
  podSelector:
    matchExpressions:
      - key: app.kubernetes.io/name
        operator: In
        values: [order-service, inventory-service, payment-service, outbox-publisher, topics]
  policyTypes: [Egress]
  egress:
    - to:
        - podSelector:
            matchLabels:
              brew/part: kafka
      ports:
        - port: 9092
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: kafka
spec:
  podSelector:
    matchLabels:
      brew/part: kafka
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchExpressions:
              - key: app.kubernetes.io/name
                operator: In
                values: [order-service, inventory-service, payment-service, outbox-publisher, topics]
      ports:
        - port: 9092
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: to-provider
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: payment-service
  policyTypes: [Egress]
  egress:
    - to:
        - podSelector:
            matchLabels:
              brew/part: provider
      ports:
        - port: 8080
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: provider
spec:
  podSelector:
    matchLabels:
      brew/part: provider
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: payment-service
      ports:
        - port: 8080
