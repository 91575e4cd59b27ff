# The yamllint rules for `make manifests`.
extends: default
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
