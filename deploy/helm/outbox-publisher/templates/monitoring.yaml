{{- $publisher := list . "publisher" }}
{{- $pods := printf "namespace=%q, pod=~\"%s-.*\"" .Release.Namespace (include "brew.name" $publisher) }}
{{- if and .Values.monitoring.enabled .Values.sources }}
{{ include "brew.monitoring" (list . "brew_(outbox|relay|notify|credential|ready)[a-z_]*" "publisher") }}
{{- end }}
{{- if and .Values.autoscaling.enabled .Values.sources }}
---
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata: {{- include "brew.metadata" $publisher | nindent 2 }}
spec:
  scaleTargetRef: { name: {{ include "brew.name" $publisher }} }
  # The publishers export the metric, so one of them must always run.
  minReplicaCount: {{ max 1 .Values.replicas }}
  maxReplicaCount: {{ .Values.autoscaling.maxReplicas }}
  triggers:
    # A row that has waited 20 seconds gives four publishers.
    - type: prometheus
      metricType: AverageValue
      metadata:
        serverAddress: {{ required "autoscaling.prometheusUrl is required" .Values.autoscaling.prometheusUrl | quote }}
        query: {{ printf "max(brew_outbox_oldest_pending_age_seconds{%s})" $pods | quote }}
        threshold: "5"
        ignoreNullValues: "false"
{{- end }}
