# A pod for the `brewctl` commands in docs/operations/runbook.md, which handle parked rows, dead letters and pauses. It
# can reach the databases and Kafka, so anyone who can `exec` into it has full access. Scale it to zero when unused.
#
# It needs the Secret brew-tools-database, with the `uri` of a role that is a member of every service role and outbox role.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - brew-tools.yaml
  - network-policies.yaml
