{{- if and .Values.migration.enabled .Values.sources }}
{{- $migration := list . "migration" -}}
# A rollback does not run this Job, because an older publisher works with a newer schema.
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "brew.metadata" $migration | nindent 2 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 4
  template:
    {{- include "brew.pod" $migration | nindent 4 }}
          args: {{ prepend .Values.migration.args "migrate" | toJson }}
{{- end }}
