{{/* Each of these templates takes a list of the root context and a component: publisher, migration, console or rcv-NAME.
For a migration, "brew.pod" also takes the Job between the two. */}}

{{/* Selectors use it too, so that two aliases of this chart in one release do not select each other's pods. */}}
{{- define "brew.instance" -}}
{{ (first .).Values.fullnameOverride | default (first .).Release.Name }}
{{- end }}

{{/*
With the suffix brew-migrate, a name has at most 63 characters, which is the limit for a Job.
*/}}
{{- define "brew.name" -}}
{{ include "brew.instance" . | trunc 50 | trimSuffix "-" }}-{{ last . | replace "_" "-" }}
{{- end }}

{{- define "brew.selector" -}}
app.kubernetes.io/name: outbox-publisher
app.kubernetes.io/instance: {{ include "brew.instance" . | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{- define "brew.metadata" -}}
name: {{ include "brew.name" . }}
labels:
  {{- include "brew.selector" . | nindent 2 }}
  app.kubernetes.io/managed-by: {{ (first .).Release.Service }}
{{- end }}

{{/* A pod template that ends inside its only container, so that the caller can add that container's other keys. */}}
{{- define "brew.pod" -}}
{{- $root := first . }}
{{- $component := last . }}
{{- $values := $root.Values }}
{{- $job := ternary (index . 1) dict (eq $component "migration") }}
{{- $secrets := concat $values.secrets ($job.secrets | default list) }}
{{- $program := $job.program | default (ternary "brew" "outbox-publisher" (eq $component "console")) }}
{{- $sources := dig "sources" $values.sources $job }}
{{- $env := dict "BREW__KAFKA__BROKERS" $values.kafka.brokers "BREW__ADMIN__ADDRESS" "0.0.0.0:9100" "MALLOC_ARENA_MAX" 2 }}
{{- $receiver := dict }}
{{- if hasPrefix "rcv-" $component }}
  {{- $receiver = get $values.receivers (trimPrefix "rcv-" $component) }}
  {{- $program = "inbox-receiver" }}
  {{- $sources = dict }}
  {{- $secrets = concat $secrets (list $receiver.secret) ($receiver.secrets | default list) }}
  {{- $_ := set $env "BREW__DATABASE__URL__FILE" (printf "/etc/brew/%s/url" $receiver.secret) }}
{{- end }}
{{- if eq $component "console" }}
  {{- $sources = deepCopy $sources }}
  {{- $inboxes := list }}
  {{- range $values.watches }}{{ $inboxes = append $inboxes .secret }}{{ end }}
  {{- range $index, $secret := $inboxes | compact | uniq }}
    {{- $_ := set $sources (printf "watched_%d" $index) (dict "secret" $secret) }}
  {{- end }}
{{- end }}
{{- range $name, $source := $sources }}
  {{- $secret := get $source (printf "%sSecret" $component) | default $source.secret }}
  {{- $secrets = append $secrets $secret }}
  {{- $_ := set $env (printf "BREW__SOURCES__%s__URL__FILE" (upper $name)) (printf "/etc/brew/%s/url" $secret) }}
  {{- with $source.debeziumSecret }}
    {{- $secrets = append $secrets . }}
    {{- $_ := set $env (printf "BREW__SOURCES__%s__DEBEZIUM" (upper $name)) (printf "/etc/brew/%s/connector" .) }}
  {{- end }}
{{- end }}
{{- $secrets = uniq $secrets }}
{{- /* A receiver would refuse the settings that only a publisher has, and a Job with its own sources would misread them. */}}
{{- range $name, $value := $values.env }}
  {{- if or (not (or $receiver (hasKey $job "sources"))) (not (regexMatch "^BREW__(SOURCES|RELAY|UPKEEP|KAFKA__TOPIC)_" $name)) }}
    {{- $_ := set $env $name $value }}
  {{- end }}
{{- end }}
{{- $env = mergeOverwrite $env ($receiver.env | default $job.env | default dict) (ternary $values.console.env dict (eq $component "console")) }}
{{- with $receiver }}
  {{- /* Unlike flags, variables also reach `kubectl exec -- inbox-receiver doctor`. */}}
  {{- $_ := set $env "BREW__CONSUMER" (.consumer | default (trimPrefix "rcv-" $component)) }}
  {{- $_ := set $env "BREW__TOPICS" (join "," .topics) }}
  {{- with .url }}{{ $_ := set $env "BREW__HANDLER__URL" . }}{{ end }}
  {{- with .batch }}{{ $_ := set $env "BREW__HANDLER__BATCH" (int .) }}{{ end }}
{{- end -}}
metadata:
  labels:
    {{- include "brew.selector" . | nindent 4 }}
    {{- with $values.podLabels }}{{ toYaml . | nindent 4 }}{{ end }}
  annotations: {{ toJson $values.podAnnotations }}
spec:
  restartPolicy: {{ ternary "Never" "Always" (eq $component "migration") }}
  {{- with $values.serviceAccountName }}
  serviceAccountName: {{ quote . }}
  {{- end }}
  {{- with $values.priorityClassName }}
  priorityClassName: {{ quote . }}
  {{- end }}
  automountServiceAccountToken: false
  enableServiceLinks: false
  imagePullSecrets: {{ toJson $values.image.pullSecrets }}
  nodeSelector: {{ toJson $values.nodeSelector }}
  tolerations: {{ toJson $values.tolerations }}
  topologySpreadConstraints:
    - topologyKey: kubernetes.io/hostname
      maxSkew: 1
      whenUnsatisfiable: ScheduleAnyway
      labelSelector:
        matchLabels: {{- include "brew.selector" . | nindent 10 }}
  {{- /* The defaults are here because `helm upgrade --reuse-values` ignores new defaults in values.yaml. */}}
  {{- $security := dict "runAsNonRoot" true "runAsUser" 10001 "runAsGroup" 10001 "seccompProfile" (dict "type" "RuntimeDefault") }}
  securityContext: {{ mergeOverwrite $security ($values.podSecurityContext | default dict) | toJson }}
  volumes:
    - { name: tmp, emptyDir: {} }
    - { name: tokens, emptyDir: { medium: Memory, sizeLimit: 1Mi } }
    {{- if eq $component "console" }}
    - { name: settings, configMap: { name: {{ include "brew.name" . }} } }
    {{- end }}
    {{- range $index, $secret := $secrets }}
    - { name: secret-{{ $index }}, secret: { secretName: {{ quote $secret }} } }
    {{- end }}
  {{- with $values.sidecars }}
  initContainers:
    {{- range . }}
    - {{ merge (dict "restartPolicy" "Always") . | toJson }}
    {{- end }}
  {{- end }}
  containers:
    - name: {{ $component | replace "_" "-" }}
      {{- $image := printf "%s/%s:%s" $values.image.registry $program ($values.image.tag | default $root.Chart.AppVersion) }}
      {{- $digest := ternary $values.image.consoleDigest $values.image.digest (eq $program "brew") }}
      {{- $digest = ternary $digest $values.image.receiverDigest (empty $receiver) }}
      image: {{ list $image $digest | compact | join "@" | quote }}
      imagePullPolicy: {{ $values.image.pullPolicy }}
      resources: {{ toJson $values.resources }}
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities: { drop: [ALL] }
      volumeMounts:
        - { name: tmp, mountPath: /tmp }
        - { name: tokens, mountPath: /run/brew, readOnly: true }
        {{- if eq $component "console" }}
        - { name: settings, mountPath: /etc/brew-settings, readOnly: true }
        {{- end }}
        {{- range $index, $secret := $secrets }}
        - { name: secret-{{ $index }}, mountPath: {{ printf "/etc/brew/%s" $secret | quote }}, readOnly: true }
        {{- end }}
      env:
        {{- range $name, $value := $env }}
        {{- /* `quote` alone would write a large number as 1e+06. */}}
        - { name: {{ quote $name }}, value: {{ ternary $value (toJson $value) (kindIs "string" $value) | quote }} }
        {{- end }}
{{- end }}
