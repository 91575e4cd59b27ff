# What the Prometheus operator and Grafana's sidecar read: where the metrics are, the alerts, the dashboard.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - pod-monitors.yaml
  - network-policies.yaml
  # The same alerts as without the operator, and the same dashboard.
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
