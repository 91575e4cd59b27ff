# Each service reads its database URL, its password and the server's CA certificate from files.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: order-service
spec:
  template:
    spec:
      initContainers:
        - name: await-schema
          env:
            - { name: BREW__DATABASE__URL, $patch: delete }
            - { name: BREW__DATABASE__URL__FILE, value: /etc/brew/postgres/uri }
          volumeMounts:
            - { name: postgres, mountPath: /etc/brew/postgres, readOnly: true }
      containers:
        - name: order-service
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
              - secret: { name: order-service-database, items: [{ key: uri, path: uri }, { key: password, path: password }] }
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: inventory-service
spec:
  template:
    spec:
      initContainers:
        - name: await-schema
          env:
            - { name: BREW__DATABASE__URL, $patch: delete }
            - { name: BREW__DATABASE__URL__FILE, value: /etc/brew/postgres/uri }
          volumeMounts:
            - { name: postgres, mountPath: /etc/brew/postgres, readOnly: true }
      containers:
        - name: inventory-service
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
              - secret: { name: inventory-service-database, items: [{ key: uri, path: uri }, { key: password, path: password }] }
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: payment-service
spec:
  template:
    spec:
      initContainers:
        - name: await-schema
          env:
            - { name: BREW__DATABASE__URL, $patch: delete }
            - { name: BREW__DATABASE__URL__FILE, value: /etc/brew/postgres/uri }
          volumeMounts:
            - { name: postgres, mountPath: /etc/brew/postgres, readOnly: true }
      containers:
        - name: payment-service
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
              - secret: { name: payment-service-database, items: [{ key: uri, path: uri }, { key: password, path: password }] }
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: outbox-publisher
spec:
  template:
    spec:
      initContainers:
        - name: await-schema
          env:
            - { name: BREW__SOURCES__ORDERS__URL, $patch: delete }
            - { name: BREW__SOURCES__ORDERS__URL__FILE, value: /etc/brew/postgres/orders-uri }
            - { name: BREW__SOURCES__INVENTORY__URL, $patch: delete }
            - { name: BREW__SOURCES__INVENTORY__URL__FILE, value: /etc/brew/postgres/inventory-uri }
            - { name: BREW__SOURCES__PAYMENTS__URL, $patch: delete }
            - { name: BREW__SOURCES__PAYMENTS__URL__FILE, value: /etc/brew/postgres/payments-uri }
          volumeMounts:
            - { name: postgres, mountPath: /etc/brew/postgres, readOnly: true }
      containers:
        - name: outbox-publisher
          env:
            - { name: BREW__SOURCES__ORDERS__URL, $patch: delete }
            - { name: BREW__SOURCES__ORDERS__URL__FILE, value: /etc/brew/postgres/orders-uri }
            - { name: BREW__SOURCES__INVENTORY__URL, $patch: delete }
            - { name: BREW__SOURCES__INVENTORY__URL__FILE, value: /etc/brew/postgres/inventory-uri }
            - { name: BREW__SOURCES__PAYMENTS__URL, $patch: delete }
            - { name: BREW__SOURCES__PAYMENTS__URL__FILE, value: /etc/brew/postgres/payments-uri }
          volumeMounts:
            - { name: postgres, mountPath: /etc/brew/postgres, readOnly: true }
      volumes:
        - name: postgres
          projected:
            sources:
              - secret: { name: brew-postgres-ca, items: [{ key: ca.crt, path: ca.crt }] }
              - secret:
                  name: outbox-publisher-databases
                  items:
                    - { key: orders-uri, path: orders-uri }
                    - { key: inventory-uri, path: inventory-uri }
                    - { key: payments-uri, path: payments-uri }
                    - { key: password, path: password }
