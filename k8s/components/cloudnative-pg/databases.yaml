# Deleting these resources keeps the databases, because an outbox may hold unpublished events.
apiVersion: postgresql.cnpg.io/v1
kind: Database
metadata:
  name: order-service
spec:
  cluster:
    name: brew-postgres
  name: order_service
  owner: order_service_owner
  databaseReclaimPolicy: retain
---
apiVersion: postgresql.cnpg.io/v1
kind: Database
metadata:
  name: inventory-service
spec:
  cluster:
    name: brew-postgres
  name: inventory_service
  owner: inventory_service_owner
  databaseReclaimPolicy: retain
---
apiVersion: postgresql.cnpg.io/v1
kind: Database
metadata:
  name: payment-service
spec:
  cluster:
    name: brew-postgres
  name: payment_service
  owner: payment_service_owner
  databaseReclaimPolicy: retain
