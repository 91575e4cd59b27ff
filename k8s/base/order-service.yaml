# order-service accepts orders over gRPC, and combines their stock and payment results.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: order-service
  labels:
    app.kubernetes.io/name: order-service
automountServiceAccountToken: false
---
apiVersion: v1
kind: Service
metadata:
  name: order-service
  labels:
    app.kubernetes.io/name: order-service
spec:
  selector:
    app.kubernetes.io/name: order-service
  ports:
    # A gRPC connection stays with one pod, so balance calls in the client or with a service mesh.
    - name: grpc
      port: 50051
      targetPort: grpc
      appProtocol: kubernetes.io/h2c
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: order-service
  labels:
    app.kubernetes.io/name: order-service
    app.kubernetes.io/component: service
spec:
  # `replicas` is omitted, because the autoscaler below sets it.
  revisionHistoryLimit: 5
  strategy:
    type: RollingUpdate
    rollingUpdate:
      # A new pod becomes ready before an old one stops.
      maxSurge: 1
      maxUnavailable: 0
  selector:
    matchLabels:
      app.kubernetes.io/name: order-service
  template:
    metadata:
      labels:
        app.kubernetes.io/name: order-service
        app.kubernetes.io/component: service
    spec:
      serviceAccountName: order-service
      automountServiceAccountToken: false
      # Service links add environment variables for every Service, which a program could mistake for its own settings.
      enableServiceLinks: false
      # Must exceed preStop (5 s) plus drain_grace_ms (10 s), within which the process exits.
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
              app.kubernetes.io/name: order-service
          matchLabelKeys: [pod-template-hash]
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: order-service
          matchLabelKeys: [pod-template-hash]
      initContainers:
        # This container only waits. The Job migrate-orders runs the migrations, once per release instead of once per
        # pod.
        - name: await-schema
          image: brew/order-service:dev
          imagePullPolicy: IfNotPresent
          args: [await-schema]
          env:
            - name: BREW__DATABASE__URL
              valueFrom:
                secretKeyRef:
                  name: order-service-database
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
        - name: order-service
          image: brew/order-service:dev
          imagePullPolicy: IfNotPresent
          envFrom:
            - configMapRef:
                name: brew-config
          env:
            - name: BREW__DATABASE__URL
              valueFrom:
                secretKeyRef:
                  name: order-service-database
                  key: uri
            - name: BREW__GRPC__ADDRESS
              value: 0.0.0.0:50051
            - name: BREW__ADMIN__ADDRESS
              value: 0.0.0.0:9100
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            # Adds the pod's name to every span.
            - name: OTEL_RESOURCE_ATTRIBUTES
              value: k8s.pod.name=$(POD_NAME)
          ports:
            - name: grpc
              containerPort: 50051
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
  name: order-service
  labels:
    app.kubernetes.io/name: order-service
spec:
  maxUnavailable: 1
  # An unready pod does not block a node drain.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      app.kubernetes.io/name: order-service
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  name: order-service
  labels:
    app.kubernetes.io/name: order-service
spec:
  scaleTargetRef:
    apiVersion: apps/v1
    kind: Deployment
    name: order-service
  minReplicas: 2
  maxReplicas: 6
  metrics:
    - type: Resource
      resource:
        name: cpu
        target:
          # The target is in CPUs instead of a percentage of the request, so that each can change independently.
          type: AverageValue
          averageValue: 500m
  behavior:
    scaleDown:
      stabilizationWindowSeconds: 300
