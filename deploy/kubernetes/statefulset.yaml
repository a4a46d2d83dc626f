# Three cluster members. docs/operations/kubernetes.md shows how to build the image and create the
# Secret.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: tenure
  labels:
    app.kubernetes.io/name: tenure
spec:
  serviceName: tenure
  replicas: 3
  # No member is ready without a quorum, so the pods must not wait for each other to start.
  # Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  minReadySeconds: 5
  selector:
    matchLabels:
      app.kubernetes.io/name: tenure
  template:
    metadata:
      labels:
        app.kubernetes.io/name: tenure
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        seccompProfile:
          type: RuntimeDefault
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: tenure
      containers:
        - name: tenure
          image: registry.example.com/tenure:0.1.0
          args: [node, --log-format=json]
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: POD_IP
              valueFrom:
                fieldRef:
                  fieldPath: status.podIP
            - name: TENURE_NODE_ID
              value: $(POD_NAME)
            - name: TENURE_DATA_DIR
              value: /var/lib/tenure
            - name: TENURE_LISTEN
              value: 0.0.0.0:7001
            - name: TENURE_ADVERTISE
              value: $(POD_IP):7001
            - name: TENURE_SEEDS
              value: tenure:7001
            # The initial number of replicas. Do not change it when you scale.
            - name: TENURE_BOOTSTRAP_EXPECT
              value: "3"
            # Needed only by a pod that joins an existing cluster with an empty volume.
            - name: TENURE_JOIN_TOKEN
              valueFrom:
                secretKeyRef:
                  name: tenure-join
                  key: token
                  optional: true
            - name: TENURE_TLS_CA
              value: /etc/tenure/ca.pem
            - name: TENURE_TLS_CERT
              value: /etc/tenure/$(POD_NAME).pem
            - name: TENURE_TLS_KEY
              value: /etc/tenure/$(POD_NAME).key
            - name: TENURE_OPS_LISTEN
              value: 0.0.0.0:7080
            - name: TENURE_OPS_TOKEN_FILE
              value: /etc/tenure/ops.token
          ports:
            - name: cluster
              containerPort: 7001
            - name: ops
              containerPort: 7080
          # Liveness ignores the cluster's state, because a restart cannot restore a quorum.
          livenessProbe:
            httpGet:
              path: /health/live
              port: ops
            periodSeconds: 10
            timeoutSeconds: 5
          readinessProbe:
            httpGet:
              path: /health/ready
              port: ops
            periodSeconds: 2
            timeoutSeconds: 2
          lifecycle:
            # Transfers leadership and fails the readiness probe before SIGTERM arrives. An httpGet
            # hook cannot send a POST request.
            preStop:
              exec:
                command:
                  - sh
                  - -c
                  - >-
                    curl -sS --fail-with-body -X POST
                    -H "Authorization: Bearer $(cat "$TENURE_OPS_TOKEN_FILE")"
                    "http://127.0.0.1:7080/health/drain?timeout=15"
          # There is no CPU limit, because throttling delays heartbeats and causes elections.
          resources:
            requests:
              cpu: 250m
              memory: 256Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: data
              mountPath: /var/lib/tenure
            - name: secrets
              mountPath: /etc/tenure
              readOnly: true
      volumes:
        - name: secrets
          secret:
            secretName: tenure-members
            # 0440 in octal. The default mode would make the keys world-readable.
            defaultMode: 288
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 2Gi
