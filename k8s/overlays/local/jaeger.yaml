# Jaeger with in-memory storage. A restart loses all traces.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: jaeger
  labels:
    app.kubernetes.io/name: jaeger
automountServiceAccountToken: false
---
apiVersion: v1
kind: Service
metadata:
  name: jaeger
  labels:
    app.kubernetes.io/name: jaeger
spec:
  selector:
    app.kubernetes.io/name: jaeger
  ports:
    - name: otlp-grpc
      port: 4317
      targetPort: otlp-grpc
    - name: query
      port: 16686
      targetPort: query
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: jaeger
  labels:
    app.kubernetes.io/name: jaeger
    app.kubernetes.io/component: traces
spec:
  # With two replicas, each would hold only half of the spans.
  replicas: 1
  revisionHistoryLimit: 5
  strategy:
    type: Recreate
  selector:
    matchLabels:
      app.kubernetes.io/name: jaeger
  template:
    metadata:
      labels:
        app.kubernetes.io/name: jaeger
        app.kubernetes.io/component: traces
    spec:
      serviceAccountName: jaeger
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: jaeger
          image: jaegertracing/jaeger:2.13.0
          imagePullPolicy: IfNotPresent
          # Uses Jaeger's built-in configuration, but keeps only the traces that fit its memory.
          args:
            - --set=extensions.jaeger_storage.backends.some_storage.memory.max_traces=1000
          env:
            - name: GOMEMLIMIT
              value: 320MiB
          ports:
            - name: otlp-grpc
              containerPort: 4317
            - name: query
              containerPort: 16686
            - name: health
              containerPort: 13133
          startupProbe:
            httpGet:
              path: /status
              port: health
            periodSeconds: 1
            failureThreshold: 60
          livenessProbe:
            httpGet:
              path: /status
              port: health
            periodSeconds: 10
            timeoutSeconds: 5
          # Checks the port of the UI and the API, which also covers their storage.
          readinessProbe:
            httpGet:
              path: /api/services
              port: query
            periodSeconds: 10
            timeoutSeconds: 5
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          resources:
            requests:
              cpu: 20m
              memory: 128Mi
              ephemeral-storage: 16Mi
            limits:
              memory: 384Mi
              ephemeral-storage: 256Mi
          volumeMounts:
            - name: tmp
              mountPath: /tmp
      volumes:
        - name: tmp
          emptyDir:
            sizeLimit: 64Mi
