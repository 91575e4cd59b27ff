apiVersion: apps/v1
kind: Deployment
metadata:
  name: brew-tools
spec:
  template:
    spec:
      containers:
        - name: brew
          env:
            - { name: BREW_ORDER_SERVICE, value: "https://order-service:50051" }
            - { name: BREW_INVENTORY_SERVICE, value: "https://inventory-service:50052" }
            - { name: BREW_CA, value: /etc/brew/tls/ca.crt }
          volumeMounts:
            - { name: tls, mountPath: /etc/brew/tls, readOnly: true }
      volumes:
        - name: tls
          projected:
            sources:
              - secret: { name: order-service-tls, items: [{ key: ca.crt, path: ca.crt }] }
