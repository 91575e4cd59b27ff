{{- $publisher := list . "publisher" }}
{{- $pods := printf "namespace=%q, pod=~\"%s-.*\"" .Release.Namespace (include "brew.name" $publisher) }}
{{- if .Values.monitoring.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  {{- include "brew.metadata" $publisher | nindent 2 }}
  {{- with .Values.monitoring.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  selector:
    matchLabels: {{- include "brew.selector" $publisher | nindent 6 }}
  podMetricsEndpoints:
    - { port: admin, interval: 15s }
{{- if .Values.monitoring.alerts }}
---
# Those of Brew's alerts that concern a publisher, limited to this release's pods.
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- include "brew.metadata" $publisher | nindent 2 }}
  {{- with .Values.monitoring.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  groups:
    - name: outbox-publisher
      rules:
        {{- $metric := "brew_(outbox|relay|notify|credential|ready)[a-z_]*" }}
        {{- range (.Files.Get "alerts.yml" | fromYaml).groups }}
        {{- range .rules }}
        {{- if regexMatch $metric .expr }}
        - {{ set . "expr" (regexReplaceAll $metric .expr (printf "${0}{%s}" $pods)) | toJson }}
        {{- end }}
        {{- end }}
        {{- end }}
{{- end }}
{{- end }}
{{- if .Values.autoscaling.enabled }}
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
