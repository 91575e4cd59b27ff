# | from | to | port |
# | --- | --- | --- |
# | postgres | postgres | 5432, 8000 |
# | the operator | postgres | 5432, 8000 |
# | postgres | the API server | 443, 6443 |
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: cloudnative-pg
spec:
  podSelector:
    matchLabels:
      cnpg.io/cluster: brew-postgres
  policyTypes: [Ingress, Egress]
  ingress:
    - from:
        # Allows replication and status requests between instances.
        - podSelector:
            matchLabels:
              cnpg.io/cluster: brew-postgres
        # YOURS: the namespace of the CloudNativePG operator.
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: cnpg-system
          podSelector:
            matchLabels:
              app.kubernetes.io/name: cloudnative-pg
      ports:
        - port: 5432
        - port: 8000
  egress:
    - to:
        - podSelector:
            matchLabels:
              cnpg.io/cluster: brew-postgres
      ports:
        - port: 5432
        - port: 8000
    # The instances query the API server for the current primary. Its address differs between clusters, so add yours
    # here.
    - ports:
        - port: 443
        - port: 6443
