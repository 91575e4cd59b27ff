# payment-gateway: a sandbox of the payment provider. A real one is somewhere else, so this is no part of base.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: payment-gateway
  labels:
    app.kubernetes.io/name: payment-gateway
automountServiceAccountToken: false
---
apiVersion: v1
kind: Service
metadata:
  name: payment-gateway
  labels:
    app.kubernetes.io/name: payment-gateway
spec:
  selector:
    app.kubernetes.io/name: payment-gateway
  ports:
    - name: http
      port: 8080
      targetPort: http
      appProtocol: http
---
apiVersion: batch/v1
kind: Job
metadata:
  name: migrate-gateway-dev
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
        - name: migrate-gateway
          image: brew/payment-gateway:dev
          imagePullPolicy: IfNotPresent
          args: [migrate]
          env:
            - name: BREW__DATABASE__URL
              valueFrom:
                secretKeyRef:
                  name: payment-gateway-database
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
apiVersion: apps/v1
kind: Deployment
metadata:
  name: payment-gateway
  labels:
    app.kubernetes.io/name: payment-gateway
    app.kubernetes.io/component: service
spec:
  replicas: 2
  revisionHistoryLimit: 5
  strategy:
    type: RollingUpdate
    rollingUpdate:
      # The new pod is ready before an old one goes.
      maxSurge: 1
      maxUnavailable: 0
  selector:
    matchLabels:
      app.kubernetes.io/name: payment-gateway
  template:
    metadata:
      labels:
        app.kubernetes.io/name: payment-gateway
        app.kubernetes.io/component: service
        brew/part: provider
    spec:
      serviceAccountName: payment-gateway
      automountServiceAccountToken: false
      # Or each Service of the namespace puts variables into each container, some of which a program may take for its own.
      enableServiceLinks: false
      # Must exceed preStop (5 s) plus drain_grace_ms (5 s), within which the process exits.
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        seccompProfile:
          type: RuntimeDefault
      topologySpreadConstraints:
        # Wishes only: on a cluster with one node they all run there.
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: payment-gateway
          matchLabelKeys: [pod-template-hash]
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: payment-gateway
          matchLabelKeys: [pod-template-hash]
      initContainers:
        # Only waits: the Job migrate-gateway migrates, once a release and not once a pod.
        - name: await-schema
          image: brew/payment-gateway:dev
          imagePullPolicy: IfNotPresent
          args: [await-schema]
          env:
            - name: BREW__DATABASE__URL
              valueFrom:
                secretKeyRef:
                  name: payment-gateway-database
                  key: uri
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
      containers:
        - name: payment-gateway
          image: brew/payment-gateway:dev
          imagePullPolicy: IfNotPresent
          env:
            - name: BREW__DATABASE__URL
              valueFrom:
                secretKeyRef:
                  name: payment-gateway-database
                  key: uri
            - name: BREW__HTTP__ADDRESS
              value: 0.0.0.0:8080
            - name: BREW__ADMIN__ADDRESS
              value: 0.0.0.0:9100
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: OTEL_EXPORTER_OTLP_ENDPOINT
              value: http://jaeger:4317
            # So that a span tells its pod.
            - name: OTEL_RESOURCE_ATTRIBUTES
              value: k8s.pod.name=$(POD_NAME)
            - name: MALLOC_ARENA_MAX
              value: "2"
          ports:
            - name: http
              containerPort: 8080
            - name: admin
              containerPort: 9100
          startupProbe:
            httpGet:
              path: /livez
              port: admin
            periodSeconds: 1
            failureThreshold: 60
          # Only that the process answers: a restart brings no database back.
          livenessProbe:
            httpGet:
              path: /livez
              port: admin
            periodSeconds: 10
            timeoutSeconds: 5
          # Says what the service waits for.
          readinessProbe:
            httpGet:
              path: /readyz
              port: admin
            periodSeconds: 2
            timeoutSeconds: 2
          lifecycle:
            preStop:
              # Until every node knows that the pod takes no calls any more; needs no shell.
              sleep:
                seconds: 5
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          # No CPU limit: a process that has used it up stands still for the rest of each tenth of a second, with its rows
          # locked. What the neighbours are sure of is their requests.
          resources:
            requests:
              cpu: 100m
              memory: 64Mi
              ephemeral-storage: 16Mi
            limits:
              # Measured at 50 orders a second: 5 MB at most.
              memory: 128Mi
              # Logs are most of it.
              ephemeral-storage: 256Mi
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: payment-gateway
  labels:
    app.kubernetes.io/name: payment-gateway
spec:
  maxUnavailable: 1
  # A pod that is not ready holds no drain of a node up.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      app.kubernetes.io/name: payment-gateway
