# | from | to | port |
# | --- | --- | --- |
# | kafka | kafka | 9090, 9091 |
# | entity-operator | kafka | 9091 |
# | kafka, entity-operator | the API server | 443, 6443 |
#
# Strimzi creates the policies for the other end of each connection, and for access from the operator's namespace.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: strimzi
spec:
  podSelector:
    matchLabels:
      strimzi.io/cluster: brew
  policyTypes: [Egress]
  egress:
    - to:
        - podSelector:
            matchLabels:
              brew/part: kafka
      ports:
        - port: 9090
        - port: 9091
    # The API server stores the topics and certificates. Its address differs between clusters, so add yours here.
    - ports:
        - port: 443
        - port: 6443
