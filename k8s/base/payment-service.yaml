# payment-service: the same with money, through a provider.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: payment-service
  labels:
    app.kubernetes.io/name: payment-service
automountServiceAccountToken: false
---
apiVersion: v1
kind: Service
metadata:
  name: payment-service
  labels:
    app.kubernetes.io/name: payment-service
spec:
  selector:
    app.kubernetes.io/name: payment-service
  ports:
    - name: grpc
      port: 50053
      targetPort: grpc
      appProtocol: kubernetes.io/h2c
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: payment-service
  labels:
    app.kubernetes.io/name: payment-service
    app.kubernetes.io/component: service
spec:
  # More than there are partitions (6) would only make calls to the provider.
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
      app.kubernetes.io/name: payment-service
  template:
    metadata:
      labels:
        app.kubernetes.io/name: payment-service
        app.kubernetes.io/component: service
    spec:
      serviceAccountName: payment-service
      automountServiceAccountToken: false
      # Or each Service of the namespace puts variables into each container, some of which a program may take for its own.
      enableServiceLinks: false
      # Must exceed preStop (5 s) plus drain_grace_ms (15 s), within which the process exits.
      terminationGracePeriodSeconds: 40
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
              app.kubernetes.io/name: payment-service
          matchLabelKeys: [pod-template-hash]
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: payment-service
          matchLabelKeys: [pod-template-hash]
      initContainers:
        # Only waits: the Job migrate-payments migrates, once a release and not once a pod.
        - name: await-schema
          image: brew/payment-service:dev
          imagePullPolicy: IfNotPresent
          args: [await-schema]
          env:
            - name: BREW__DATABASE__URL
              valueFrom:
                secretKeyRef:
                  name: payment-service-database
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
        - name: payment-service
          image: brew/payment-service:dev
          imagePullPolicy: IfNotPresent
          envFrom:
            - configMapRef:
                name: brew-config
            - configMapRef:
                name: payment-service-config
          env:
            - name: BREW__DATABASE__URL
              valueFrom:
                secretKeyRef:
                  name: payment-service-database
                  key: uri
            - name: BREW__GRPC__ADDRESS
              value: 0.0.0.0:50053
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
            - name: grpc
              containerPort: 50053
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
              # Measured at 50 orders a second: 18 MB at most.
              memory: 128Mi
              # Logs are most of it.
              ephemeral-storage: 256Mi
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: payment-service
  labels:
    app.kubernetes.io/name: payment-service
spec:
  maxUnavailable: 1
  # A pod that is not ready holds no drain of a node up.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      app.kubernetes.io/name: payment-service
