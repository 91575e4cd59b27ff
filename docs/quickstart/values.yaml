# The Helm chart's values for app.py. docs/outbox/production.md creates the roles and the Secrets.
sources:
  app:
    secret: brew-publisher
    migrationSecret: brew-owner
    consoleSecret: brew-operator

# The database's CA. The URLs name it as /etc/brew/postgres-ca/ca.crt.
secrets: [postgres-ca]

migration:
  args: [--publisher-role=brew_outbox, --app-role=app]

topics:
  create: [ratings]

receivers:
  # The handler passes this name to inbox_accept.
  app:
    topics: [ratings]
    url: http://app:8000/events
    secret: brew-receiver
    migrationSecret: brew-owner
    migrationArgs: [--receiver-role=brew_receiver, --operator-role=brew_operator, --app-role=app]
    secrets: [handler-token]
    env:
      BREW__HANDLER__TOKEN_FILE: /etc/brew/handler-token/token

console:
  enabled: true
  tokenSecret: console-token
