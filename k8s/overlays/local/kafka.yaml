# Kafka as one pod that is both broker and controller, with a persistent volume.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: brew-kafka
  labels:
    app.kubernetes.io/name: brew-kafka
automountServiceAccountToken: false
---
# A Service named `kafka` would put KAFKA_PORT=tcp://... into every container that has service links enabled. Kafka's
# entrypoint treats every KAFKA_* variable as a setting.
apiVersion: v1
kind: Service
metadata:
  name: brew-kafka
  labels:
    app.kubernetes.io/name: brew-kafka
spec:
  # The name resolves to the pod's own address, because the broker also connects to itself by this name.
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: brew-kafka
  ports:
    - name: kafka
      port: 9092
      targetPort: kafka
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: brew-kafka
  labels:
    app.kubernetes.io/name: brew-kafka
    app.kubernetes.io/component: broker
spec:
  serviceName: brew-kafka
  replicas: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: brew-kafka
  template:
    metadata:
      labels:
        app.kubernetes.io/name: brew-kafka
        app.kubernetes.io/component: broker
        brew/part: kafka
    spec:
      serviceAccountName: brew-kafka
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        # The image's user. The kubelet can only verify that a user is not root if the id is numeric.
        runAsUser: 1000
        runAsGroup: 1000
        fsGroup: 1000
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: kafka
          image: apache/kafka:4.1.0
          imagePullPolicy: IfNotPresent
          env:
            # The outboxes store this id, so it must not change. Older volumes have it as the image's default.
            - name: CLUSTER_ID
              value: 5L6g3nShT-eMCtK--X86sw
            # Setting any of these variables discards the image's default configuration, so all are listed.
            - name: KAFKA_NODE_ID
              value: "1"
            - name: KAFKA_PROCESS_ROLES
              value: broker,controller
            - name: KAFKA_CONTROLLER_QUORUM_VOTERS
              value: 1@localhost:9093
            - name: KAFKA_LISTENERS
              value: INSIDE://:9092,CONTROLLER://localhost:9093
            - name: KAFKA_ADVERTISED_LISTENERS
              value: INSIDE://brew-kafka:9092
            - name: KAFKA_LISTENER_SECURITY_PROTOCOL_MAP
              value: INSIDE:PLAINTEXT,CONTROLLER:PLAINTEXT
            - name: KAFKA_INTER_BROKER_LISTENER_NAME
              value: INSIDE
            - name: KAFKA_CONTROLLER_LISTENER_NAMES
              value: CONTROLLER
            # A subfolder of the volume, because Kafka treats every folder here as a partition, including lost+found.
            - name: KAFKA_LOG_DIRS
              value: /var/lib/kafka/data/log
            - name: KAFKA_AUTO_CREATE_TOPICS_ENABLE
              value: "false"
            - name: KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR
              value: "1"
            - name: KAFKA_TRANSACTION_STATE_LOG_REPLICATION_FACTOR
              value: "1"
            - name: KAFKA_TRANSACTION_STATE_LOG_MIN_ISR
              value: "1"
            - name: KAFKA_SHARE_COORDINATOR_STATE_TOPIC_REPLICATION_FACTOR
              value: "1"
            - name: KAFKA_SHARE_COORDINATOR_STATE_TOPIC_MIN_ISR
              value: "1"
            - name: KAFKA_GROUP_INITIAL_REBALANCE_DELAY_MS
              value: "0"
            # The heap is half of the memory limit. The rest is for the JVM itself and the page cache.
            - name: KAFKA_HEAP_OPTS
              value: -Xms256m -Xmx384m
          ports:
            - name: kafka
              containerPort: 9092
          # Sends a raw ApiVersions request, because each of Kafka's command-line tools would start a JVM.
          startupProbe:
            exec:
              command:
                - bash
                - -c
                - >-
                  exec 3<>/dev/tcp/127.0.0.1/9092
                  && printf '\0\0\0\12\0\22\0\0\0\0\0\1\0\0' >&3
                  && [ "$(head -c 4 <&3 | wc -c)" -eq 4 ]
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 90
          readinessProbe:
            exec:
              command:
                - bash
                - -c
                - >-
                  exec 3<>/dev/tcp/127.0.0.1/9092
                  && printf '\0\0\0\12\0\22\0\0\0\0\0\1\0\0' >&3
                  && [ "$(head -c 4 <&3 | wc -c)" -eq 4 ]
            periodSeconds: 5
            timeoutSeconds: 5
          livenessProbe:
            tcpSocket:
              port: kafka
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          resources:
            requests:
              cpu: 100m
              memory: 512Mi
              ephemeral-storage: 32Mi
            limits:
              memory: 768Mi
              ephemeral-storage: 256Mi
          volumeMounts:
            - name: data
              mountPath: /var/lib/kafka/data
            # The entrypoint writes its configuration next to the program, and the JVM writes its log there.
            - name: config
              mountPath: /opt/kafka/config
            - name: logs
              mountPath: /opt/kafka/logs
            - name: tmp
              mountPath: /tmp
      volumes:
        - name: config
          emptyDir:
            sizeLimit: 1Mi
        - name: logs
          emptyDir:
            sizeLimit: 128Mi
        - name: tmp
          emptyDir:
            sizeLimit: 64Mi
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 2Gi
