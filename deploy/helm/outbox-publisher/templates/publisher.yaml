{{- if .Values.sources }}
{{- $publisher := list . "publisher" -}}
apiVersion: apps/v1
kind: Deployment
metadata: {{- include "brew.metadata" $publisher | nindent 2 }}
spec:
  {{- if not .Values.autoscaling.enabled }}
  replicas: {{ .Values.replicas }}
  {{- end }}
  strategy:
    rollingUpdate: { maxSurge: 1, maxUnavailable: 0 }
  selector:
    matchLabels: {{- include "brew.selector" $publisher | nindent 6 }}
  template:
    {{- include "brew.pod" $publisher | nindent 4 }}
          ports:
            - { name: admin, containerPort: 9100 }
          startupProbe: { httpGet: { path: /livez, port: admin }, periodSeconds: 1, failureThreshold: 60 }
          livenessProbe: { httpGet: { path: /livez, port: admin }, periodSeconds: 10, timeoutSeconds: 5 }
          readinessProbe: { httpGet: { path: /readyz, port: admin }, periodSeconds: 2, timeoutSeconds: 2 }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{- include "brew.metadata" $publisher | nindent 2 }}
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {{- include "brew.selector" $publisher | nindent 6 }}
{{- end }}
