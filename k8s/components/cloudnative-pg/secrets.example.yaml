# The Secrets that this component needs. Kustomize does not apply this file: create them from your secret store.
#
# The operator gives each role its `password`, and the pods read it from a file, so it can change at any time.
# The label cnpg.io/reload makes the operator apply a new password immediately.
apiVersion: v1
kind: Secret
metadata:
  name: order-service-database
  namespace: brew
  labels: { cnpg.io/reload: "true" }
type: kubernetes.io/basic-auth
stringData:
  username: order_service
  password: YOURS
  uri: "postgres://order_service@brew-postgres-rw:5432/order_service?sslmode=verify-full\
    &sslrootcert=/etc/brew/postgres/ca.crt&password_file=/etc/brew/postgres/password"
---
apiVersion: v1
kind: Secret
metadata:
  name: order-service-owner
  namespace: brew
  labels: { cnpg.io/reload: "true" }
type: kubernetes.io/basic-auth
stringData:
  username: order_service_owner
  password: YOURS
  uri: "postgres://order_service_owner@brew-postgres-rw:5432/order_service?sslmode=verify-full\
    &sslrootcert=/etc/brew/postgres/ca.crt&password_file=/etc/brew/postgres/password"
---
apiVersion: v1
kind: Secret
metadata:
  name: inventory-service-database
  namespace: brew
  labels: { cnpg.io/reload: "true" }
type: kubernetes.io/basic-auth
stringData:
  username: inventory_service
  password: YOURS
  uri: "postgres://inventory_service@brew-postgres-rw:5432/inventory_service?sslmode=verify-full\
    &sslrootcert=/etc/brew/postgres/ca.crt&password_file=/etc/brew/postgres/password"
---
apiVersion: v1
kind: Secret
metadata:
  name: inventory-service-owner
  namespace: brew
  labels: { cnpg.io/reload: "true" }
type: kubernetes.io/basic-auth
stringData:
  username: inventory_service_owner
  password: YOURS
  uri: "postgres://inventory_service_owner@brew-postgres-rw:5432/inventory_service?sslmode=verify-full\
    &sslrootcert=/etc/brew/postgres/ca.crt&password_file=/etc/brew/postgres/password"
---
apiVersion: v1
kind: Secret
metadata:
  name: payment-service-database
  namespace: brew
  labels: { cnpg.io/reload: "true" }
type: kubernetes.io/basic-auth
stringData:
  username: payment_service
  password: YOURS
  uri: "postgres://payment_service@brew-postgres-rw:5432/payment_service?sslmode=verify-full\
    &sslrootcert=/etc/brew/postgres/ca.crt&password_file=/etc/brew/postgres/password"
---
apiVersion: v1
kind: Secret
metadata:
  name: payment-service-owner
  namespace: brew
  labels: { cnpg.io/reload: "true" }
type: kubernetes.io/basic-auth
stringData:
  username: payment_service_owner
  password: YOURS
  uri: "postgres://payment_service_owner@brew-postgres-rw:5432/payment_service?sslmode=verify-full\
    &sslrootcert=/etc/brew/postgres/ca.crt&password_file=/etc/brew/postgres/password"
---
# `options` makes new partitions belong to the outbox role, so that migrations can alter them.
apiVersion: v1
kind: Secret
metadata:
  name: outbox-publisher-databases
  namespace: brew
  labels: { cnpg.io/reload: "true" }
type: kubernetes.io/basic-auth
stringData:
  username: outbox_publisher
  password: YOURS
  orders-uri: "postgres://outbox_publisher@brew-postgres-rw:5432/order_service?sslmode=verify-full\
    &sslrootcert=/etc/brew/postgres/ca.crt&password_file=/etc/brew/postgres/password&options=-crole%3Dorder_service_outbox"
  inventory-uri: "postgres://outbox_publisher@brew-postgres-rw:5432/inventory_service?sslmode=verify-full\
    &sslrootcert=/etc/brew/postgres/ca.crt&password_file=/etc/brew/postgres/password&options=-crole%3Dinventory_service_outbox"
  payments-uri: "postgres://outbox_publisher@brew-postgres-rw:5432/payment_service?sslmode=verify-full\
    &sslrootcert=/etc/brew/postgres/ca.crt&password_file=/etc/brew/postgres/password&options=-crole%3Dpayment_service_outbox"
---
apiVersion: v1
kind: Secret
metadata:
  name: brew-tools-database
  namespace: brew
  labels: { cnpg.io/reload: "true" }
type: kubernetes.io/basic-auth
stringData:
  username: brew_tools
  password: YOURS
  uri: "postgres://brew_tools@brew-postgres-rw:5432/postgres?sslmode=verify-full\
    &sslrootcert=/etc/brew/postgres/ca.crt&password_file=/etc/brew/postgres/password"
