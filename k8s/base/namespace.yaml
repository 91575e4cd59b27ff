apiVersion: v1
kind: Namespace
metadata:
  name: brew
  labels:
    # Rejects any pod that violates the `restricted` Pod Security Standard.
    pod-security.kubernetes.io/enforce: restricted
    pod-security.kubernetes.io/warn: restricted
    pod-security.kubernetes.io/audit: restricted
