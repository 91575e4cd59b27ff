apiVersion: batch/v1
kind: Job
metadata:
  name: create-topics-dev
spec:
  template:
    spec:
      containers:
        - name: create-topics
          env:
            - { name: BREW__KAFKA__CLIENT__SASL_USERNAME, value: brew-topics }
          volumeMounts:
            - { name: kafka, mountPath: /etc/brew/kafka, readOnly: true }
      volumes:
        - name: kafka
          projected:
            sources:
              - secret: { name: brew-cluster-ca-cert, items: [{ key: ca.crt, path: ca.crt }] }
              - secret: { name: brew-topics, items: [{ key: password, path: password }] }
