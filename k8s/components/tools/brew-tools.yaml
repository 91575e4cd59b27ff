# A pod for running `brewctl`, because nothing in the cluster is reachable from outside:
#
#   kubectl --namespace brew exec deployment/brew-tools -- brewctl order place latte=2
apiVersion: v1
kind: ServiceAccount
metadata:
  name: brew-tools
  labels:
    app.kubernetes.io/name: brew-tools
automountServiceAccountToken: false
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: brew-tools
  labels:
    app.kubernetes.io/name: brew-tools
    app.kubernetes.io/component: tools
spec:
  replicas: 1
  revisionHistoryLimit: 5
  selector:
    matchLabels:
      app.kubernetes.io/name: brew-tools
  template:
    metadata:
      labels:
        app.kubernetes.io/name: brew-tools
        app.kubernetes.io/component: tools
        brew/part: client
    spec:
      serviceAccountName: brew-tools
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 5
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        seccompProfile:
          type: RuntimeDefault
      containers:
        # The container has no probes, because it is idle and listens on no port.
        - name: brew
          image: brew/brew:dev
          imagePullPolicy: IfNotPresent
          args: [wait]
          # Supplies the Kafka client settings.
          envFrom:
            - configMapRef:
                name: brew-config
          env:
            # `brewctl outbox` and `brewctl dlq` need a role that can read and change every service's tables.
            - name: DATABASE_URL
              valueFrom:
                secretKeyRef:
                  name: brew-tools-database
                  key: uri
            - name: KAFKA_BROKERS
              valueFrom:
                configMapKeyRef:
                  name: brew-config
                  key: BREW__KAFKA__BROKERS
            - name: BREW_ORDER_SERVICE
              value: http://order-service:50051
            - name: BREW_INVENTORY_SERVICE
              value: http://inventory-service:50052
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          resources:
            requests:
              cpu: 10m
              memory: 32Mi
              ephemeral-storage: 16Mi
            limits:
              memory: 256Mi
              # `brewctl verify` writes about 3 GB of temporary data per million orders.
              ephemeral-storage: 4Gi
          volumeMounts:
            - name: tmp
              mountPath: /tmp
      volumes:
        - name: tmp
          emptyDir: {}
