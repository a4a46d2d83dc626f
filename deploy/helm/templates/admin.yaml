{{- $admin := list $ "admin" -}}
# An idle client in which to run commands. The members' pods have no client certificate.
apiVersion: apps/v1
kind: Deployment
metadata: {{- include "tenure.metadata" $admin | nindent 2 }}
spec:
  selector:
    matchLabels: {{- include "tenure.labels" $admin | nindent 6 }}
  template:
    metadata: {{- include "tenure.podMetadata" (append $admin dict) | nindent 6 }}
    spec:
      {{- include "tenure.pod" $ | nindent 6 }}
      # As process 1, sleep ignores SIGTERM.
      terminationGracePeriodSeconds: 1
      containers:
        - name: admin
          {{- include "tenure.container" .Values.image | nindent 10 }}
          command: [sleep, infinity]
          env:
            {{- include "tenure.environment" $ | nindent 12 }}
            {{- include "tenure.adminEnvironment" $ | nindent 12 }}
          {{- if .Values.redis.image }}
          readinessProbe:
            exec: {{- include "tenure.script" (list $ "check") | nindent 14 }}
            periodSeconds: 5
            timeoutSeconds: 15
          {{- end }}
          {{- include "tenure.smallResources" $ | nindent 10 }}
          volumeMounts: [{ name: credentials, mountPath: /etc/tenure }]
      volumes: {{- include "tenure.credentialsVolume" $admin | nindent 8 }}
