{{- $member := list $ "member" -}}
apiVersion: apps/v1
kind: StatefulSet
metadata: {{- include "tenure.metadata" $member | nindent 2 }}
spec:
  serviceName: {{ .Release.Name }}-member
  replicas: {{ .Values.members.replicas }}
  # No member is ready without a quorum, so the pods must not wait for each other to start.
  # Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  minReadySeconds: 5
  selector:
    matchLabels: {{- include "tenure.labels" $member | nindent 6 }}
  template:
    {{- $annotations := dict "prometheus.io/scrape" "true" "prometheus.io/port" "7080" }}
    metadata: {{- include "tenure.podMetadata" (append $member $annotations) | nindent 6 }}
    spec:
      {{- include "tenure.pod" $ | nindent 6 }}
      {{- include "tenure.spread" $member | nindent 6 }}
      containers:
        - name: tenure
          {{- include "tenure.container" .Values.image | nindent 10 }}
          args: [node, --log-format=json]
          envFrom:
            - configMapRef: { name: {{ .Release.Name }}-member }
          env:
            {{- include "tenure.environment" $ | nindent 12 }}
            - { name: TENURE_NODE_ID, value: $(POD) }
            - { name: TENURE_DATA_DIR, value: /data }
            - { name: TENURE_LISTEN, value: "0.0.0.0:7001" }
            - { name: TENURE_ADVERTISE, value: "$(POD_IP):7001" }
            - { name: TENURE_SEEDS, value: "$(RELEASE)-member:7001" }
            # Needed only by a pod that joins an existing cluster with an empty volume.
            - name: TENURE_JOIN_TOKEN
              valueFrom:
                secretKeyRef: { name: {{ .Release.Name }}-join, key: token, optional: true }
            - { name: TENURE_TLS_CA, value: /etc/tenure/ca.pem }
            - { name: TENURE_TLS_CERT, value: /etc/tenure/$(POD).pem }
            - { name: TENURE_TLS_KEY, value: /etc/tenure/$(POD).key }
            # Empty for a cluster that was installed without an ACL, or uses its recorded one.
            - name: TENURE_ACL_FILE
              valueFrom:
                secretKeyRef: { name: {{ include "tenure.secret" (list $ "acl") }}, key: acl-file }
            - { name: TENURE_OPS_LISTEN, value: "0.0.0.0:7080" }
            - { name: TENURE_OPS_READ_TOKEN_FILE, value: /etc/tenure/metrics-token }
            - { name: TENURE_SENTINEL_LISTEN, value: "0.0.0.0:26379" }
            - { name: TENURE_SENTINEL_PASSWORD_FILE, value: /etc/tenure/redis-password }
            - name: TENURE_SENTINEL_ALTERNATE_PASSWORD_FILE
              value: /etc/tenure/redis-password-alternate
          ports:
            - { name: cluster, containerPort: 7001 }
            - { name: ops, containerPort: 7080 }
            - { name: sentinel, containerPort: 26379 }
          # Liveness ignores the cluster's state, because a restart cannot restore a quorum.
          livenessProbe:
            httpGet: { path: /health/live, port: ops }
            timeoutSeconds: 5
          readinessProbe:
            httpGet: { path: /health/ready, port: ops }
            periodSeconds: 2
            timeoutSeconds: 2
          resources: {{ toJson .Values.members.resources }}
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: credentials, mountPath: /etc/tenure }
      volumes:
        {{- $credentials := list $ "member" "metrics-token" "redis-password" }}
        {{- include "tenure.credentialsVolume" $credentials | nindent 8 }}
  volumeClaimTemplates:
    - metadata: { name: data }
      spec: {{- include "tenure.claim" (list $ .Values.members.storage) | nindent 8 }}
---
# These settings are outside the pod template, so that adding a member restarts no other.
apiVersion: v1
kind: ConfigMap
metadata: {{- include "tenure.metadata" $member | nindent 2 }}
data:
  TENURE_BOOTSTRAP_EXPECT: {{ .Values.members.replicas | quote }}
  TENURE_DATA_DIR_CREATE: {{ .Values.members.dataDirCreate | quote }}
---
{{ include "tenure.disruptionBudget" $member }}
---
# The members bootstrap through this name, before any of them is ready.
apiVersion: v1
kind: Service
metadata: {{- include "tenure.metadata" $member | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "tenure.labels" $member | nindent 4 }}
  ports: [{ name: cluster, port: 7001 }, { name: ops, port: 7080 }]
{{- range $name, $port := dict "cluster" 7001 "sentinel" 26379 }}
---
# Clients need a cluster IP, because DNS keeps the addresses of deleted pods for some time.
apiVersion: v1
kind: Service
metadata: {{- include "tenure.metadata" (list $ $name) | nindent 2 }}
spec:
  selector: {{- include "tenure.labels" $member | nindent 4 }}
  ports: [{ name: {{ $name }}, port: {{ $port }} }]
{{- end }}
