# Packages the dashboard for Kubernetes. Grafana's sidecar loads ConfigMaps with this label.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
configMapGenerator:
  - name: brew-dashboard
    files:
      - brew.json
    options:
      # A fixed name makes an update replace the ConfigMap. Otherwise the sidecar would load both versions.
      disableNameSuffixHash: true
      labels:
        grafana_dashboard: "1"
