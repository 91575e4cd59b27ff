apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata:
  name: outbox-publisher
  labels:
    app.kubernetes.io/name: outbox-publisher
spec:
  scaleTargetRef:
    name: outbox-publisher
  # One replica runs while the other is replaced.
  minReplicaCount: 2
  # Replicas divide a backlog among themselves. Postgres is sized for this many (docs/operations/planning.md).
  maxReplicaCount: 6
  pollingInterval: 15
  # Applies while Prometheus is unreachable. Three replicas are enough for most loads.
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
      # The replica count is the metric divided by the threshold, so a row that has waited 20 s gives 4 publishers.
      metricType: AverageValue
      metadata:
        # YOURS: the address of Prometheus.
        serverAddress: http://prometheus-operated.monitoring.svc:9090
        # A row counts until it is marked, even while it is being sent, so KEDA does not scale down during a drain.
        # Every replica reports the same value for an outbox.
        query: max(brew_outbox_oldest_pending_age_seconds{namespace="brew"})
        threshold: "5"
        # A missing metric is an error, and does not count as zero.
        ignoreNullValues: "false"
