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
            - { name: BREW__KAFKA__CLIENT__SASL_USERNAME, value: brew-operator }
          volumeMounts:
            - { name: kafka, mountPath: /etc/brew/kafka, readOnly: true }
      volumes:
        - name: kafka
          projected:
            sources:
              - secret: { name: brew-cluster-ca-cert, items: [{ key: ca.crt, path: ca.crt }] }
              - secret: { name: brew-operator, items: [{ key: password, path: password }] }
