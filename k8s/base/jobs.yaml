# What is done once a release, before its pods can be ready: each service's database is brought to this version's schema, and
# the topics are made. All of it may run again, and two at once wait for each other.
#
# The names end with the release's (release.yaml): a Job's pods cannot be changed, and an old one is kept for a day to be
# looked at.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: migrations
  labels:
    app.kubernetes.io/name: migrations
automountServiceAccountToken: false
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: topics
  labels:
    app.kubernetes.io/name: topics
automountServiceAccountToken: false
---
apiVersion: batch/v1
kind: Job
metadata:
  name: migrate-orders-dev
  labels:
    app.kubernetes.io/name: migrations
    app.kubernetes.io/component: job
spec:
  backoffLimit: 6
  activeDeadlineSeconds: 600
  ttlSecondsAfterFinished: 86400
  template:
    metadata:
      labels:
        app.kubernetes.io/name: migrations
        app.kubernetes.io/component: job
    spec:
      serviceAccountName: migrations
      automountServiceAccountToken: false
      enableServiceLinks: false
      restartPolicy: Never
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: migrate-orders
          image: brew/order-service:dev
          imagePullPolicy: IfNotPresent
          args: [migrate]
          env:
            - name: BREW__DATABASE__URL
              valueFrom:
                secretKeyRef:
                  name: order-service-database
                  key: uri
            # Postgres may come up only now: try for a minute before this pod counts as failed.
            - name: BREW__DATABASE__ACQUIRE_TIMEOUT_MS
              value: "60000"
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
              memory: 64Mi
              ephemeral-storage: 64Mi
---
apiVersion: batch/v1
kind: Job
metadata:
  name: migrate-inventory-dev
  labels:
    app.kubernetes.io/name: migrations
    app.kubernetes.io/component: job
spec:
  backoffLimit: 6
  activeDeadlineSeconds: 600
  ttlSecondsAfterFinished: 86400
  template:
    metadata:
      labels:
        app.kubernetes.io/name: migrations
        app.kubernetes.io/component: job
    spec:
      serviceAccountName: migrations
      automountServiceAccountToken: false
      enableServiceLinks: false
      restartPolicy: Never
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: migrate-inventory
          image: brew/inventory-service:dev
          imagePullPolicy: IfNotPresent
          args: [migrate]
          env:
            - name: BREW__DATABASE__URL
              valueFrom:
                secretKeyRef:
                  name: inventory-service-database
                  key: uri
            - name: BREW__DATABASE__ACQUIRE_TIMEOUT_MS
              value: "60000"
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
              memory: 64Mi
              ephemeral-storage: 64Mi
---
apiVersion: batch/v1
kind: Job
metadata:
  name: migrate-payments-dev
  labels:
    app.kubernetes.io/name: migrations
    app.kubernetes.io/component: job
spec:
  backoffLimit: 6
  activeDeadlineSeconds: 600
  ttlSecondsAfterFinished: 86400
  template:
    metadata:
      labels:
        app.kubernetes.io/name: migrations
        app.kubernetes.io/component: job
    spec:
      serviceAccountName: migrations
      automountServiceAccountToken: false
      enableServiceLinks: false
      restartPolicy: Never
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: migrate-payments
          image: brew/payment-service:dev
          imagePullPolicy: IfNotPresent
          args: [migrate]
          env:
            - name: BREW__DATABASE__URL
              valueFrom:
                secretKeyRef:
                  name: payment-service-database
                  key: uri
            - name: BREW__DATABASE__ACQUIRE_TIMEOUT_MS
              value: "60000"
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
              memory: 64Mi
              ephemeral-storage: 64Mi
---
apiVersion: batch/v1
kind: Job
metadata:
  name: create-topics-dev
  labels:
    app.kubernetes.io/name: topics
    app.kubernetes.io/component: job
spec:
  backoffLimit: 6
  activeDeadlineSeconds: 600
  ttlSecondsAfterFinished: 86400
  template:
    metadata:
      labels:
        app.kubernetes.io/name: topics
        app.kubernetes.io/component: job
    spec:
      serviceAccountName: topics
      automountServiceAccountToken: false
      enableServiceLinks: false
      restartPolicy: Never
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: create-topics
          image: brew/brew:dev
          imagePullPolicy: IfNotPresent
          args: [topics, --wait=5min]
          # Passes on the Kafka client settings.
          envFrom:
            - configMapRef:
                name: brew-config
          env:
            - name: KAFKA_BROKERS
              valueFrom:
                configMapKeyRef:
                  name: brew-config
                  key: BREW__KAFKA__BROKERS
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
              memory: 64Mi
              ephemeral-storage: 64Mi
