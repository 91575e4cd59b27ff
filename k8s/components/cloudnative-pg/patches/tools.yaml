apiVersion: apps/v1
kind: Deployment
metadata:
  name: brew-tools
spec:
  template:
    spec:
      containers:
        - name: brew
          volumeMounts:
            - { name: postgres, mountPath: /etc/brew/postgres, readOnly: true }
      volumes:
        - name: postgres
          projected:
            sources:
              - secret: { name: brew-postgres-ca, items: [{ key: ca.crt, path: ca.crt }] }
              - secret: { name: brew-tools-database, items: [{ key: password, path: password }] }
