# Only these Jobs log in as the database owners. After migrating, each grants the other roles their privileges and revokes
# PUBLIC's access to the database.
apiVersion: batch/v1
kind: Job
metadata:
  name: migrate-orders-dev
spec:
  template:
    spec:
      containers:
        - name: migrate-orders
          args: [migrate, --service-role=order_service, --outbox-role=order_service_outbox]
          env:
            - { name: BREW__DATABASE__URL, $patch: delete }
            - { name: BREW__DATABASE__URL__FILE, value: /etc/brew/postgres/uri }
          volumeMounts:
            - { name: postgres, mountPath: /etc/brew/postgres, readOnly: true }
      volumes:
        - name: postgres
          projected:
            sources:
              - secret: { name: brew-postgres-ca, items: [{ key: ca.crt, path: ca.crt }] }
              - secret: { name: order-service-owner, items: [{ key: uri, path: uri }, { key: password, path: password }] }
---
apiVersion: batch/v1
kind: Job
metadata:
  name: migrate-inventory-dev
spec:
  template:
    spec:
      containers:
        - name: migrate-inventory
          args: [migrate, --service-role=inventory_service, --outbox-role=inventory_service_outbox]
          env:
            - { name: BREW__DATABASE__URL, $patch: delete }
            - { name: BREW__DATABASE__URL__FILE, value: /etc/brew/postgres/uri }
          volumeMounts:
            - { name: postgres, mountPath: /etc/brew/postgres, readOnly: true }
      volumes:
        - name: postgres
          projected:
            sources:
              - secret: { name: brew-postgres-ca, items: [{ key: ca.crt, path: ca.crt }] }
              - secret: { name: inventory-service-owner, items: [{ key: uri, path: uri }, { key: password, path: password }] }
---
apiVersion: batch/v1
kind: Job
metadata:
  name: migrate-payments-dev
spec:
  template:
    spec:
      containers:
        - name: migrate-payments
          args: [migrate, --service-role=payment_service, --outbox-role=payment_service_outbox]
          env:
            - { name: BREW__DATABASE__URL, $patch: delete }
            - { name: BREW__DATABASE__URL__FILE, value: /etc/brew/postgres/uri }
          volumeMounts:
            - { name: postgres, mountPath: /etc/brew/postgres, readOnly: true }
      volumes:
        - name: postgres
          projected:
            sources:
              - secret: { name: brew-postgres-ca, items: [{ key: ca.crt, path: ca.crt }] }
              - secret: { name: payment-service-owner, items: [{ key: uri, path: uri }, { key: password, path: password }] }
