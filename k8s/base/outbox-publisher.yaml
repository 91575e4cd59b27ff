# outbox-publisher moves outbox rows to Kafka. Each aggregate stays in order with any number of replicas.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: outbox-publisher
  labels:
    app.kubernetes.io/name: outbox-publisher
automountServiceAccountToken: false
---
# A publisher has no clients. This headless Service gives monitoring tools one address per pod.
apiVersion: v1
kind: Service
metadata:
  name: outbox-publisher
  labels:
    app.kubernetes.io/name: outbox-publisher
spec:
  clusterIP: None
  selector:
    app.kubernetes.io/name: outbox-publisher
  ports:
    - name: admin
      port: 9100
      targetPort: admin
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: outbox-publisher
  labels:
    app.kubernetes.io/name: outbox-publisher
    app.kubernetes.io/component: worker
spec:
  # One replica runs while the other is replaced. The keda component scales them by the age of the oldest pending row.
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
      app.kubernetes.io/name: outbox-publisher
  template:
    metadata:
      labels:
        app.kubernetes.io/name: outbox-publisher
        app.kubernetes.io/component: worker
    spec:
      serviceAccountName: outbox-publisher
      automountServiceAccountToken: false
      # Service links add environment variables for every Service, which a program could mistake for its own settings.
      enableServiceLinks: false
      # Must exceed drain_grace_ms (15 s), within which the process exits. A publisher has no clients, so it needs no preStop.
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
              app.kubernetes.io/name: outbox-publisher
          matchLabelKeys: [pod-template-hash]
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: outbox-publisher
          matchLabelKeys: [pod-template-hash]
      initContainers:
        # This container only waits. The services' Jobs run the migrations, once per release instead of once per pod.
        - name: await-schema
          image: brew/outbox-publisher:dev
          imagePullPolicy: IfNotPresent
          args: [await-schema]
          env:
            - name: BREW__SOURCES__ORDERS__URL
              valueFrom:
                secretKeyRef:
                  name: outbox-publisher-databases
                  key: orders-uri
            - name: BREW__SOURCES__INVENTORY__URL
              valueFrom:
                secretKeyRef:
                  name: outbox-publisher-databases
                  key: inventory-uri
            - name: BREW__SOURCES__PAYMENTS__URL
              valueFrom:
                secretKeyRef:
                  name: outbox-publisher-databases
                  key: payments-uri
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
        - name: outbox-publisher
          image: brew/outbox-publisher:dev
          imagePullPolicy: IfNotPresent
          envFrom:
            - configMapRef:
                name: brew-config
          env:
            - name: BREW__SOURCES__ORDERS__URL
              valueFrom:
                secretKeyRef:
                  name: outbox-publisher-databases
                  key: orders-uri
            - name: BREW__SOURCES__INVENTORY__URL
              valueFrom:
                secretKeyRef:
                  name: outbox-publisher-databases
                  key: inventory-uri
            - name: BREW__SOURCES__PAYMENTS__URL
              valueFrom:
                secretKeyRef:
                  name: outbox-publisher-databases
                  key: payments-uri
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
              memory: 256Mi
              # Logs use most of this space.
              ephemeral-storage: 256Mi
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: outbox-publisher
  labels:
    app.kubernetes.io/name: outbox-publisher
spec:
  maxUnavailable: 1
  # An unready pod does not block a node drain.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      app.kubernetes.io/name: outbox-publisher
