{{- if .Values.console.enabled }}
{{- $console := list . "console" }}
{{- if not (or .Values.console.tokenSecret .Values.console.env.BREW__AUTH__JWKS) }}
  {{- fail "the console needs console.tokenSecret, or BREW__AUTH__JWKS in console.env" }}
{{- end -}}
apiVersion: v1
kind: ConfigMap
metadata: {{- include "brew.metadata" $console | nindent 2 }}
data:
  publisher.toml: "# With --config, brewctl takes the publisher's settings from the BREW__ variables."
---
apiVersion: v1
kind: Service
metadata: {{- include "brew.metadata" $console | nindent 2 }}
spec:
  selector: {{- include "brew.selector" $console | nindent 4 }}
  ports:
    - { name: console, port: 8088, targetPort: console }
---
apiVersion: apps/v1
kind: Deployment
metadata: {{- include "brew.metadata" $console | nindent 2 }}
spec:
  replicas: 1
  selector:
    matchLabels: {{- include "brew.selector" $console | nindent 6 }}
  template:
    {{- include "brew.pod" $console | nindent 4 }}
            {{- with .Values.console.tokenSecret }}
            - { name: BREW_CONSOLE_TOKEN, valueFrom: { secretKeyRef: { name: {{ quote . }}, key: token } } }
            {{- end }}
          args:
            - console
            - --config=/etc/brew-settings/publisher.toml
            - --listen=0.0.0.0:8088
            {{- range .Values.console.allowedHosts }}
            - {{ printf "--allowed-host=%s" . | quote }}
            {{- end }}
            {{- if .Values.console.readOnly }}
            - --read-only
            {{- end }}
          ports:
            - { name: console, containerPort: 8088 }
          readinessProbe:
            httpGet: { path: /readyz, port: console, scheme: {{ ternary "HTTPS" "HTTP" (hasKey .Values.console.env "BREW__TLS__CERT_FILE") }} }
{{- if and .Values.monitoring.enabled .Values.console.tokenSecret (not .Values.console.env.BREW__TLS__CERT_FILE) }}
---
{{ include "brew.monitoring" (list . "brew_(group_|consumer_(waiting|oldest|paused|gaps))" "console") }}
{{- end }}
{{- end }}
