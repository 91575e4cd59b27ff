# Replaces the release's name in selectors and resource names: NAME-publisher, NAME-console and NAME-brew-migrate.
fullnameOverride: ""

image:
  # Required. `make push` builds the images and pushes them to your registry.
  registry: ""
  # The default is the chart's appVersion.
  tag: ""
  # Pins the image `outbox-publisher`, as sha256:HEX. A digest takes precedence over the tag.
  digest: ""
  # The same for the image `brew`, which the console and the topics' Job run.
  consoleDigest: ""
  # The same for the image `inbox-receiver`.
  receiverDigest: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

kafka:
  # Required. A comma-separated list of host:port.
  brokers: ""

# Required without `receivers`. One entry for each outbox.
# The name may have lower-case letters, digits and single underscores.
#   ratings:
#     # A Secret whose key `url` has the database URL.
#     secret: ratings-database
#     # Optional. The same for a role that may create tables. Only the migration Job mounts it.
#     migrationSecret: ratings-owner
#     # Optional. The same for an operator's role. Only the console mounts it. In CDC or connector mode, the
#     # Health page needs that role to have REPLICATION.
#     consoleSecret: ratings-operator
#     # Optional. A Secret whose key `connector` has the file of a Debezium connector that Brew replaces. The URLs then
#     # need a ?schema= that no other source uses.
#     debeziumSecret: ratings-connector
sources: {}

# One Deployment of inbox-receiver for each entry (docs/outbox/receiver.md).
# The name may have 30 lower-case letters, digits, hyphens and underscores. For any other name, set `consumer`.
#   loyalty:
#     topics: [ratings]
#     # If the URL contains a secret, set BREW__HANDLER__URL__FILE in `env` instead.
#     url: http://loyalty:8000/events
#     # A Secret whose key `url` has the URL of the application's database.
#     secret: loyalty-database
#     # Optional. The same for a role that may create tables. A Job then installs and upgrades the inbox.
#     migrationSecret: loyalty-owner
#     migrationArgs: [--receiver-role=brew_receiver, --app-role=loyalty]
#     # Optional, with their defaults.
#     consumer: loyalty
#     batch: 0  # The maximum events per request, for a batch handler. 0 posts single requests.
#     replicas: 2
#     secrets: []
#     env: {}
receivers: {}

# One Job for each entry, which registers a consumer that has its own Kafka client (docs/outbox/watch.md).
# The console checks it. After you remove an entry, run `brewctl inbox unwatch`.
#   billing:
#     topics: [ratings]
#     # The Job runs before a rollout. Add the entry only in a release after the one that adopts the inbox.
#     allMembersUseInbox: true
#     # Either the entry of `sources` whose database has the inbox,
#     source: ratings
#     # or a Secret whose key `url` has an operator's URL of another database.
#     secret: billing-operator
#     # Optional, as for a receiver.
#     migrationSecret: billing-owner
#     migrationArgs: [--operator-role=brew_operator, --app-role=billing]
#     # Optional, with their defaults.
#     consumer: billing
#     group: billing
#     idHeader: event-id
#     ignoreTypes: []
#     ignoreTopics: []
#     newInbox: false  # True if the group has passed events, and the inbox has no id of it yet.
#     delay: 1m
watches: {}

# Further Secrets, such as Kafka's password and CA certificate. Every Secret is mounted at /etc/brew/NAME/KEY.
secrets: []

# Any other setting, as an environment variable (services/outbox-publisher/config/default.toml).
#   BREW__KAFKA__CLIENT__SASL_PASSWORD_FILE: /etc/brew/kafka/password
env: {}

# Two replicas let one publish while the other is replaced.
replicas: 2

# A Job that runs `outbox-publisher migrate` before each installation and upgrade.
migration:
  enabled: true
  args: []
  # A first installation fails if it would create an outbox beside one that `sources` does not name.
  allowSecondOutbox: false

# A Job that runs `brewctl topics` before each installation and upgrade. It never changes an existing topic.
topics:
  # The event topics. If there are any, the Job also creates the dead letter topics of `receivers` and `watches`.
  create: []
  # For example, --partitions=12.
  args: []
  # Only this Job gets these, so they can hold a Kafka login that may create topics.
  secrets: []
  env: {}

# These apply to every Job. README.md explains what to do if a parent chart creates the Secrets.
jobs:
  # A Job fails after this time, even if its pod never started. A migration can wait for a running pg_dump, and is safe
  # to run again. 0 sets no deadline.
  deadlineSeconds: 3600
  # Helm's hooks. With "", the Jobs are ordinary resources. With --wait, post-install never runs, because Helm first
  # waits for pods that need the Jobs' tables.
  hook: pre-install,pre-upgrade
  # Merged over the hook's weight and delete policy. For example, argocd.argoproj.io/hook.
  annotations: {}

# Containers that start before every Brew container and keep running, for example to renew a token. They can mount the
# in-memory volume `tokens`, which Brew sees at /run/brew, and the scratch volume `tmp`.
sidecars: []
# An existing service account, for example one that is bound to a cloud identity.
serviceAccountName: ""

# There is no CPU limit, because a throttled publisher stalls while it holds row locks.
resources:
  requests: { cpu: 100m, memory: 64Mi }
  limits: { memory: 256Mi }
podLabels: {}
podAnnotations: {}
# Merged over the defaults: runAsNonRoot, user and group 10001, and the seccomp profile RuntimeDefault.
podSecurityContext: {}
priorityClassName: ""
nodeSelector: {}
tolerations: []

# Adds replicas while the oldest pending row is old. It needs KEDA and `monitoring`. `replicas` is then the minimum.
autoscaling:
  enabled: false
  maxReplicas: 6
  prometheusUrl: ""

# A PodMonitor and alert rules for the Prometheus operator.
monitoring:
  enabled: false
  alerts: true
  # kube-prometheus-stack ignores both unless they have the label `release: NAME`, with the name of its Helm release.
  labels: {}

# The web console. Its pod also runs `brewctl`.
console:
  enabled: false
  # A Secret whose key `token` has at least 16 characters. Alternatively, set BREW__AUTH__ variables in console.env.
  tokenSecret: ""
  # The host names by which browsers reach the console. A port forward needs none.
  allowedHosts: []
  readOnly: false
  env: {}
