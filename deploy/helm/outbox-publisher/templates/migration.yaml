{{- /* Helm deletes any Job that has a hook's name, so each name starts with brew- to differ from a parent chart's. */}}
{{- $jobs := list }}
{{- $migration := .Values.migration }}
{{- if and $migration.enabled .Values.sources }}
  {{- $args := prepend $migration.args "migrate" }}
  {{- /* A connector's outbox is meant to have a schema of its own. */}}
  {{- $hasConnector := false }}
  {{- range .Values.sources }}{{ $hasConnector = or $hasConnector .debeziumSecret }}{{ end }}
  {{- $env := dict }}
  {{- if and .Release.IsInstall (not $migration.allowSecondOutbox) (not $hasConnector) }}
    {{- /* An older image ignores this variable, but would refuse the flag. */}}
    {{- $env = dict "BREW_NO_SECOND_OUTBOX" "true" }}
  {{- end }}
  {{- $jobs = append $jobs (dict "name" "brew-migrate" "args" $args "env" $env) }}
{{- end }}

{{- $watches := .Values.watches | default dict }}
{{- $consumers := merge dict .Values.receivers $watches }}
{{- range $name, $consumer := $consumers }}
  {{- if and $migration.enabled .migrationSecret }}
    {{- $args := concat (list "migrate" "--inbox" "--no-outbox") (.migrationArgs | default list) }}
    {{- $sources := dict "inbox" (dict "secret" .migrationSecret) }}
    {{- $jobs = append $jobs (dict "name" (print "brew-inbox-" $name) "args" $args "sources" $sources "secrets" .secrets) }}
  {{- end }}
{{- end }}

{{- $topics := .Values.topics | default dict }}
{{- if $topics.create }}
  {{- $args := concat (list "topics") ($topics.args | default list) }}
  {{- range $topics.create }}{{ $args = append $args (print "--topic=" .) }}{{ end }}
  {{- range $name, $consumer := $consumers }}
    {{- range .topics }}{{ $args = append $args (printf "--consumer=%s:%s" ($consumer.consumer | default $name) .) }}{{ end }}
  {{- end }}
  {{- $job := dict "name" "brew-topics" "program" "brew" "args" $args "sources" dict "secrets" $topics.secrets "env" $topics.env }}
  {{- $jobs = append $jobs $job }}
{{- end }}

{{- range $name, $watch := $watches }}
  {{- if not $.Values.console.enabled }}{{ fail "watches needs console.enabled, because the console does the checking" }}{{ end }}
  {{- if hasKey $.Values.receivers $name }}{{ fail (printf "watches.%s is also a receiver, which needs no watch" $name) }}{{ end }}
  {{- $args := list "inbox" "watch" "--by=helm" (print "--of=" (.consumer | default $name)) }}
  {{- range .topics }}{{ $args = append $args (print "--topic=" .) }}{{ end }}
  {{- range .ignoreTypes }}{{ $args = append $args (print "--ignore-type=" .) }}{{ end }}
  {{- range .ignoreTopics }}{{ $args = append $args (print "--ignore-topic=" .) }}{{ end }}
  {{- if .newInbox }}{{ $args = append $args "--new-inbox" }}{{ end }}
  {{- range $flag, $value := dict "group" .group "id-header" .idHeader "delay" .delay }}
    {{- with $value }}{{ $args = append $args (printf "--%s=%s" $flag .) }}{{ end }}
  {{- end }}
  {{- $secret := .secret }}
  {{- with .source }}
    {{- $source := get $.Values.sources . | required (printf "watches.%s.source must be an entry of sources" $name) }}
    {{- $secret = $source.consoleSecret | default $source.secret }}
  {{- end }}
  {{- $job := dict "name" (print "brew-watch-" $name) "program" "brew" "args" $args "sources" (dict "inbox" (dict "secret" $secret)) }}
  {{- /* The Job uses the console's Kafka login. */}}
  {{- $env := dict }}
  {{- range $key, $value := $.Values.console.env }}{{ if hasPrefix "BREW__KAFKA__" $key }}{{ $_ := set $env $key $value }}{{ end }}{{ end }}
  {{- $jobs = append $jobs (set $job "env" $env) }}
{{- end }}

{{- /* The defaults are here because `helm upgrade --reuse-values` ignores new defaults in values.yaml. */}}
{{- $options := .Values.jobs | default dict }}
{{- $hook := dig "hook" "pre-install,pre-upgrade" $options }}
{{- if hasKey ($options.annotations | default dict) "helm.sh/hook" }}
  {{- fail "set jobs.hook instead of helm.sh/hook in jobs.annotations" }}
{{- end }}
{{- $deadline := dig "deadlineSeconds" 3600 $options | int }}

{{- range $position, $job := $jobs }}
{{- $metadata := include "brew.metadata" (list $ "migration") | fromYaml }}
{{- $annotations := dict }}
{{- $suffix := "" }}
{{- if $hook }}
  {{- $annotations = dict "helm.sh/hook" $hook "helm.sh/hook-weight" (toString $position) }}
  {{- $_ := set $annotations "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
{{- else }}
  {{- /* A Job cannot be updated, so each revision needs a new name. The position keeps truncated names distinct. */}}
  {{- $suffix = printf "-%d-%d" $.Release.Revision $position }}
{{- end }}
{{- $name := include "brew.name" (list $ .name) | trunc (sub 63 (len $suffix) | int) | trimSuffix "-" }}
---
# By default, a rollback does not run this Job, because an older version works with a newer schema.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}{{ $suffix }}
  labels: {{ toJson $metadata.labels }}
  annotations: {{- mergeOverwrite $annotations ($options.annotations | default dict) | toYaml | nindent 4 }}
spec:
  backoffLimit: 4
  {{- with $deadline }}
  activeDeadlineSeconds: {{ . }}
  {{- end }}
  template:
    {{- include "brew.pod" (list $ $job "migration") | nindent 4 }}
          args: {{ toJson .args }}
{{- end }}
