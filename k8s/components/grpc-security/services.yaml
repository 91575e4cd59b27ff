apiVersion: apps/v1
kind: Deployment
metadata:
  name: order-service
spec:
  template:
    spec:
      containers:
        - name: order-service
          volumeMounts:
            - { name: tls, mountPath: /etc/brew/tls, readOnly: true }
      volumes:
        - name: tls
          projected:
            sources:
              - secret: { name: order-service-tls, items: [{ key: tls.crt, path: tls.crt }, { key: tls.key, path: tls.key }] }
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
          volumeMounts:
            - { name: tls, mountPath: /etc/brew/tls, readOnly: true }
      volumes:
        - name: tls
          projected:
            sources:
              - secret: { name: inventory-service-tls, items: [{ key: tls.crt, path: tls.crt }, { key: tls.key, path: tls.key }] }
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
          volumeMounts:
            - { name: tls, mountPath: /etc/brew/tls, readOnly: true }
      volumes:
        - name: tls
          projected:
            sources:
              - secret: { name: payment-service-tls, items: [{ key: tls.crt, path: tls.crt }, { key: tls.key, path: tls.key }] }
