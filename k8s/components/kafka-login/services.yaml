apiVersion: apps/v1
kind: Deployment
metadata:
  name: order-service
spec:
  template:
    spec:
      containers:
        - name: order-service
          env:
            - { name: BREW__KAFKA__CLIENT__SASL_USERNAME, value: order-service }
          volumeMounts:
            - { name: kafka, mountPath: /etc/brew/kafka, readOnly: true }
      volumes:
        - name: kafka
          projected:
            sources:
              - secret: { name: brew-cluster-ca-cert, items: [{ key: ca.crt, path: ca.crt }] }
              - secret: { name: order-service, items: [{ key: password, path: password }] }
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: inventory-service
spec:
  template:
    spec:
      containers:
        - name: inventory-service
          env:
            - { name: BREW__KAFKA__CLIENT__SASL_USERNAME, value: inventory-service }
          volumeMounts:
            - { name: kafka, mountPath: /etc/brew/kafka, readOnly: true }
      volumes:
        - name: kafka
          projected:
            sources:
              - secret: { name: brew-cluster-ca-cert, items: [{ key: ca.crt, path: ca.crt }] }
              - secret: { name: inventory-service, items: [{ key: password, path: password }] }
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: payment-service
spec:
  template:
    spec:
      containers:
        - name: payment-service
          env:
            - { name: BREW__KAFKA__CLIENT__SASL_USERNAME, value: payment-service }
          volumeMounts:
            - { name: kafka, mountPath: /etc/brew/kafka, readOnly: true }
      volumes:
        - name: kafka
          projected:
            sources:
              - secret: { name: brew-cluster-ca-cert, items: [{ key: ca.crt, path: ca.crt }] }
              - secret: { name: payment-service, items: [{ key: password, path: password }] }
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: outbox-publisher
spec:
  template:
    spec:
      containers:
        - name: outbox-publisher
          env:
            - { name: BREW__KAFKA__CLIENT__SASL_USERNAME, value: outbox-publisher }
          volumeMounts:
            - { name: kafka, mountPath: /etc/brew/kafka, readOnly: true }
      volumes:
        - name: kafka
          projected:
            sources:
              - secret: { name: brew-cluster-ca-cert, items: [{ key: ca.crt, path: ca.crt }] }
              - secret: { name: outbox-publisher, items: [{ key: password, path: password }] }
