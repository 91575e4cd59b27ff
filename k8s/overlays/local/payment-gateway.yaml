# payment-gateway simulates the payment provider. It is not in the base, because a real provider is external.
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
  backoffLimit: 10000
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
      restartPolicy: OnFailure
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
      # A new pod becomes ready before an old one stops.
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
      # Service links add environment variables for every Service, which a program could mistake for its own settings.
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
        # These constraints are only preferences, so that a single node can run all pods.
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
        # This container only waits. The Job migrate-gateway runs the migrations, once per release instead of once per
        # pod.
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
            # Adds the pod's name to every span.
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
          # Checks only that the process responds, because a restart cannot fix a database outage.
          livenessProbe:
            httpGet:
              path: /livez
              port: admin
            periodSeconds: 10
            timeoutSeconds: 5
          # The response names any dependency that the service is waiting for.
          readinessProbe:
            httpGet:
              path: /readyz
              port: admin
            periodSeconds: 2
            timeoutSeconds: 2
          lifecycle:
            preStop:
              # Waits until every node has stopped routing calls to this pod. The sleep action needs no shell.
              sleep:
                seconds: 5
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          # There is no CPU limit, because a throttled process stalls for the rest of each 100 ms period while it holds
          # row locks. Other pods are protected by their CPU requests.
          resources:
            requests:
              cpu: 100m
              memory: 64Mi
              ephemeral-storage: 16Mi
            limits:
              memory: 128Mi
              # Logs use most of this space.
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
  # An unready pod does not block a node drain.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      app.kubernetes.io/name: payment-gateway
