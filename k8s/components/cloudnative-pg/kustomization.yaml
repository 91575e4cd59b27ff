# Postgres from the CloudNativePG operator (1.30 or later): three instances, synchronous replication, and a database with
# least-privilege roles for each service. Create the Secrets that secrets.example.yaml shows.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - cluster.yaml
  - databases.yaml
  - network-policies.yaml
patches:
  - path: patches/services.yaml
  - path: patches/migrations.yaml
  # A patch with a target is skipped if the overlay lacks that workload.
  - path: patches/tools.yaml
    target: { kind: Deployment, name: brew-tools }
