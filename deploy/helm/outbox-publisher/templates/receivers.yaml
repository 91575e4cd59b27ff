{{- range $name, $values := .Values.receivers }}
{{- $receiver := list $ (printf "rcv-%s" $name) }}
---
apiVersion: apps/v1
kind: Deployment
metadata: {{- include "brew.metadata" $receiver | nindent 2 }}
spec:
  replicas: {{ dig "replicas" 2 $values }}
  selector:
    matchLabels: {{- include "brew.selector" $receiver | nindent 6 }}
  template:
    {{- include "brew.pod" $receiver | nindent 4 }}
          ports:
            - { name: admin, containerPort: 9100 }
          livenessProbe: { httpGet: { path: /livez, port: admin }, periodSeconds: 10, timeoutSeconds: 5 }
          readinessProbe: { httpGet: { path: /readyz, port: admin }, periodSeconds: 2, timeoutSeconds: 2 }
{{- if $.Values.monitoring.enabled }}
---
{{ include "brew.monitoring" (list $ "brew_(consumer|credential|ready)[a-z_]*" (last $receiver)) }}
{{- end }}
{{- end }}
