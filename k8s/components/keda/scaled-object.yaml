apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata:
  name: outbox-publisher
  labels:
    app.kubernetes.io/name: outbox-publisher
spec:
  scaleTargetRef:
    name: outbox-publisher
  # Two, so that one is there while the other is replaced.
  minReplicaCount: 2
  # Replicas divide a backlog among themselves. Each holds up to four Postgres connections per outbox, and at times seven
  # (docs/operations/configuration.md).
  maxReplicaCount: 6
  pollingInterval: 15
  # Prometheus is away: three are enough for most days.
  fallback:
    failureThreshold: 3
    replicas: 3
  advanced:
    horizontalPodAutoscalerConfig:
      behavior:
        scaleDown:
          stabilizationWindowSeconds: 300
  triggers:
    - type: prometheus
      # Divided by the threshold: 4 publishers when the oldest row has waited for 20 s.
      metricType: AverageValue
      metadata:
        serverAddress: http://prometheus-operated.monitoring.svc:9090
        # A row counts until it is marked, so also while a publisher has it: a drain in progress does not scale down. Every
        # replica tells the same of an outbox.
        query: max(brew_outbox_oldest_pending_age_seconds{namespace="brew"})
        threshold: "5"
        # No figure is no zero.
        ignoreNullValues: "false"
