# The yamllint rules for `make manifests`.
extends: default
ignore: [deploy/helm/outbox-publisher/templates]
rules:
  braces:
    max-spaces-inside: 1
  document-start: disable
  comments:
    min-spaces-from-content: 1
  line-length:
    max: 180
  truthy:
    check-keys: false
