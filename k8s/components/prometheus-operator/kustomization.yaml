# Scrape targets and alerts for the Prometheus operator, and the dashboard for Grafana's sidecar.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - pod-monitors.yaml
  - network-policies.yaml
  # Deployments without the operator use the same alerts and dashboard.
  - ../../../deploy/prometheus
  - ../../../deploy/grafana
patches:
  # YOURS: the Helm release name of kube-prometheus-stack. By default it ignores monitors and rules without this label.
  - target:
      kind: PodMonitor|PrometheusRule
    patch: |
      kind: any
      metadata:
        name: any
        labels:
          release: kube-prometheus-stack
