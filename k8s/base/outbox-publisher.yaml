# outbox-publisher: moves outbox rows to Kafka. Any number of them keep the order of each aggregate.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: outbox-publisher
  labels:
    app.kubernetes.io/name: outbox-publisher
automountServiceAccountToken: false
---
# Nobody calls a publisher: the name is for those who look, one address for each pod.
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
  # Two, so that one is there while the other is replaced. The component keda scales them by the age of the oldest row.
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
      app.kubernetes.io/name: outbox-publisher
  template:
    metadata:
      labels:
        app.kubernetes.io/name: outbox-publisher
        app.kubernetes.io/component: worker
    spec:
      serviceAccountName: outbox-publisher
      automountServiceAccountToken: false
      # Or each Service of the namespace puts variables into each container, some of which a program may take for its own.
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
        # Wishes only: on a cluster with one node they all run there.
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
        # Only waits: the Jobs of the services migrate, once a release and not once a pod.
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
            # So that a span tells its pod.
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
              # Measured at 50 orders a second: 18 MB at most.
              memory: 128Mi
              # Logs are most of it.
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
  # A pod that is not ready holds no drain of a node up.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      app.kubernetes.io/name: outbox-publisher
