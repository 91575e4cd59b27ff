# Scales the publishers with the outbox backlog, using KEDA (2.16 or later) and Prometheus.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - scaled-object.yaml
patches:
  # The autoscaler sets the replica count.
  - target:
      kind: Deployment
      name: outbox-publisher
    patch: |
      - op: remove
        path: /spec/replicas
