{{- if .Values.redis.image }}
{{- $redis := list $ "redis" -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "tenure.metadata" $redis | nindent 2 }}
  annotations:
    tenure/group: {{ .Values.redis.group | quote }}
spec:
  serviceName: {{ .Release.Name }}-redis
  replicas: {{ .Values.redis.replicas }}
  # No server is ready before the first election, which needs all of them.
  podManagementPolicy: Parallel
  minReadySeconds: 5
  selector:
    matchLabels: {{- include "tenure.labels" $redis | nindent 6 }}
  template:
    {{- $annotations := dict "prometheus.io/scrape" "true" "prometheus.io/port" "7080" }}
    {{- $_ := set $annotations "kubectl.kubernetes.io/default-container" "redis" }}
    metadata: {{- include "tenure.podMetadata" (append $redis $annotations) | nindent 6 }}
    spec:
      {{- include "tenure.pod" $ | nindent 6 }}
      {{- include "tenure.spread" $redis | nindent 6 }}
      serviceAccountName: {{ .Release.Name }}-redis
      # A primary waits for its replicas, and then switches over.
      terminationGracePeriodSeconds: 60
      containers:
        - name: redis
          {{- include "tenure.container" .Values.redis.image | nindent 10 }}
          {{- include "tenure.script" (list $ "redis") | nindent 10 }}
          env:
            {{- include "tenure.environment" $ | nindent 12 }}
            - { name: CONFIG, value: {{ .Values.redis.config | quote }} }
          ports:
            - { name: redis, containerPort: 6379 }
            - { name: ops, containerPort: 7080 }
            - { name: failsafe, containerPort: 7379 }
          # There is no liveness probe. Tenure replaces a primary that hangs, and killing one that
          # is only slow would lose writes.
          readinessProbe:
            httpGet: { path: /health/ready, port: ops }
            periodSeconds: 2
            timeoutSeconds: 2
          resources: {{ toJson .Values.redis.resources }}
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: credentials, mountPath: /etc/tenure }
        - name: label
          {{- include "tenure.container" .Values.image | nindent 10 }}
          {{- include "tenure.script" (list $ "api" "label") | nindent 10 }}
          env: {{- include "tenure.environment" $ | nindent 12 }}
          {{- include "tenure.smallResources" $ | nindent 10 }}
          volumeMounts:
            - { name: account, mountPath: /var/run/secrets/kubernetes.io/serviceaccount }
      volumes:
        {{- $passwords := list "metrics-token" "redis-password" "replication-password" }}
        {{- include "tenure.credentialsVolume" (concat $redis $passwords) | nindent 8 }}
        {{- include "tenure.accountVolume" $ | nindent 8 }}
  volumeClaimTemplates:
    - metadata: { name: data }
      spec: {{- include "tenure.claim" (list $ .Values.redis.storage) | nindent 8 }}
---
{{ include "tenure.disruptionBudget" $redis }}
---
apiVersion: v1
kind: Service
metadata: {{- include "tenure.metadata" $redis | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "tenure.labels" $redis | nindent 4 }}
  ports: [{ name: redis, port: 6379 }, { name: ops, port: 7080 }]
---
apiVersion: v1
kind: Service
metadata: {{- include "tenure.metadata" (list $ "primary") | nindent 2 }}
spec:
  # The label is more recent than the last readiness probe.
  publishNotReadyAddresses: true
  selector:
    {{- include "tenure.labels" $redis | nindent 4 }}
    tenure/role: primary
  ports: [{ name: redis, port: 6379 }, { name: ops, port: 7080 }]
---
apiVersion: v1
kind: Service
metadata: {{- include "tenure.metadata" (list $ "replicas") | nindent 2 }}
spec:
  selector:
    {{- include "tenure.labels" $redis | nindent 4 }}
    tenure/role: replica
  ports: [{ name: redis, port: 6379 }]
---
apiVersion: v1
kind: ServiceAccount
metadata: {{- include "tenure.metadata" $redis | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{- include "tenure.metadata" $redis | nindent 2 }}
rules:
  - apiGroups: [""]
    resources: [pods]
    {{- $pods := include "tenure.pods" (list $ "redis" .Values.redis.replicas) }}
    resourceNames: {{ trim $pods | splitList " " | toJson }}
    verbs: [patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{- include "tenure.metadata" $redis | nindent 2 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ .Release.Name }}-redis }
subjects: [{ kind: ServiceAccount, name: {{ .Release.Name }}-redis }]
---
# Not a hook: `--wait` would run that only once the servers are ready, which needs their group.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "tenure.jobName" (list $ "configure") }}
  labels: {{- include "tenure.labels" (list $ "configure") | nindent 4 }}
spec:
  activeDeadlineSeconds: 86400
  template:
    metadata: {{- include "tenure.podMetadata" (list $ "configure" dict) | nindent 6 }}
    spec:
      {{- include "tenure.pod" $ | nindent 6 }}
      restartPolicy: OnFailure
      terminationGracePeriodSeconds: 1
      containers:
        - name: configure
          {{- include "tenure.container" .Values.image | nindent 10 }}
          {{- include "tenure.script" (list $ "group" "configure") | nindent 10 }}
          env:
            {{- include "tenure.environment" $ | nindent 12 }}
            {{- include "tenure.adminEnvironment" $ | nindent 12 }}
            - { name: SERVERS, value: {{ .Values.redis.replicas | quote }} }
            - { name: LEASE_TTL, value: {{ .Values.redis.leaseTtlSeconds | quote }} }
            - { name: FAILURE_TIMEOUT, value: {{ .Values.redis.failureTimeoutSeconds | quote }} }
          {{- include "tenure.smallResources" $ | nindent 10 }}
          volumeMounts: [{ name: credentials, mountPath: /etc/tenure }]
      volumes: {{- include "tenure.credentialsVolume" (list $ "admin") | nindent 8 }}
{{- end }}
