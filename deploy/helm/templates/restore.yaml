{{/* An idle pod with the volume `data`. Takes (list $ NAME IMAGE NODE_ID VOLUME_SOURCE). */}}
{{- define "tenure.idlePod" -}}
apiVersion: v1
kind: Pod
metadata:
  name: {{ (first .).Release.Name }}-{{ index . 1 }}
  {{- include "tenure.podMetadata" (list (first .) (index . 1) dict) | nindent 2 }}
spec:
  {{- include "tenure.pod" (first .) | nindent 2 }}
  terminationGracePeriodSeconds: 1
  containers:
    - name: {{ index . 1 }}
      {{- include "tenure.container" (index . 2) | nindent 6 }}
      command: [sleep, infinity]
      env:
        - { name: TENURE_NODE_ID, value: {{ index . 3 | quote }} }
        - { name: TENURE_DATA_DIR, value: /data }
      {{- include "tenure.smallResources" (first .) | nindent 6 }}
      volumeMounts: [{ name: data, mountPath: /data }]
  volumes: [{ name: data, {{ last . }} }]
{{- end -}}

# Manifests that an operator applies during a restore. `member` and `redis` have new volumes for the
# pods of a StatefulSet, which adopts them by their names, and an idle pod in which to fill the
# first. `check` is a pod in which to check a backup of Redis.
apiVersion: v1
kind: ConfigMap
metadata: {{- include "tenure.metadata" (list $ "restore") | nindent 2 }}
data:
  {{- range $component, $values := dict "member" .Values.members "redis" .Values.redis }}
  {{ $component }}: |
    {{- $pods := include "tenure.pods" (list $ $component $values.replicas) }}
    {{- $pods = trim $pods | splitList " " }}
    {{- range $pods }}
    apiVersion: v1
    kind: PersistentVolumeClaim
    metadata:
      name: data-{{ . }}
      labels: {{- include "tenure.labels" (list $ $component) | nindent 8 }}
    spec: {{- include "tenure.claim" (list $ $values.storage) | nindent 6 }}
    ---
    {{- end }}
    {{- $volume := printf "persistentVolumeClaim: { claimName: data-%s }" (first $pods) }}
    {{- $pod := list $ "restore" $.Values.image (first $pods) $volume }}
    {{- include "tenure.idlePod" $pod | nindent 4 }}
  {{- end }}
  {{- with .Values.redis.image }}
  check: |
    {{- include "tenure.idlePod" (list $ "check" . "" "emptyDir: {}") | nindent 4 }}
  {{- end }}
