# Packages roles.sql as a ConfigMap, to be mounted at /docker-entrypoint-initdb.d.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
configMapGenerator:
  - name: postgres-init
    files:
      - roles.sql
generatorOptions:
  # With the content's hash in the name, pods that mount it are replaced when it changes.
  disableNameSuffixHash: false
