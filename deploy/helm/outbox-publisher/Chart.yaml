apiVersion: v2
name: outbox-publisher
description: Publishes a Postgres outbox to Kafka, in order per aggregate
version: 2.0.0
appVersion: 2.0.0
# Sidecars that start before the publisher need 1.29, and unhealthyPodEvictionPolicy needs 1.27.
kubeVersion: ">=1.29.0-0"
