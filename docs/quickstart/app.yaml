# Runs app.py in Kubernetes. docs/outbox/production.md creates the Secrets, and fills in the image.
apiVersion: v1
kind: Service
metadata: { name: app }
spec:
  selector: { app: app }
  ports: [{ port: 8000 }]
---
apiVersion: apps/v1
kind: Deployment
metadata: { name: app }
spec:
  selector:
    matchLabels: { app: app }
  template:
    metadata:
      labels: { app: app }
    spec:
      automountServiceAccountToken: false
      volumes:
        - { name: postgres-ca, secret: { secretName: postgres-ca } }
      containers:
        - name: app
          image: IMAGE
          env:
            - { name: DATABASE_URL, valueFrom: { secretKeyRef: { name: app, key: url } } }
            - { name: BREW__HANDLER__TOKEN, valueFrom: { secretKeyRef: { name: handler-token, key: token } } }
          volumeMounts:
            - { name: postgres-ca, mountPath: /etc/brew/postgres-ca, readOnly: true }
          readinessProbe: { tcpSocket: { port: 8000 }, periodSeconds: 2 }
          resources:
            requests: { cpu: 50m, memory: 64Mi }
            limits: { memory: 256Mi }
          securityContext:
            runAsNonRoot: true
            allowPrivilegeEscalation: false
            capabilities: { drop: [ALL] }
            seccompProfile: { type: RuntimeDefault }
