# A pod to run `brew` in, which docs/operations/runbook.md wants: what is parked, dead letters, pauses. It reaches the databases and Kafka, so
# whoever may `exec` into it may do everything; scale it to zero while nobody needs it.
#
# It needs the Secret brew-tools-database, with the `uri` of a role that is a member of every service role and outbox role.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - brew-tools.yaml
  - network-policies.yaml
