# The release name is the suffix of the Jobs' names. A Job is immutable, so each release needs its own Jobs. An overlay
# sets the name and inserts it with `replacements`. This object is never applied to the cluster.
apiVersion: v1
kind: ConfigMap
metadata:
  name: release
  annotations:
    config.kubernetes.io/local-config: "true"
data:
  # Use only letters, digits and hyphens, because the name becomes part of the pods' host names.
  name: dev
