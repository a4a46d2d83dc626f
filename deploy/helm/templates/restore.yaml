# Manifests that an operator applies during a restore. Each has a new volume for the first pod of a
# StatefulSet, which adopts it by its name, and an idle pod in which to fill it.
apiVersion: v1
kind: ConfigMap
metadata: {{- include "tenure.metadata" (list $ "restore") | nindent 2 }}
data:
  {{- range $component, $values := dict "member" .Values.members "redis" .Values.redis }}
  {{- $pod := printf "%s-%s-0" $.Release.Name $component }}
  {{ $component }}: |
    apiVersion: v1
    kind: PersistentVolumeClaim
    metadata:
      name: data-{{ $pod }}
      labels: {{- include "tenure.labels" (list $ $component) | nindent 8 }}
    spec: {{- include "tenure.claim" (list $ $values.storage) | nindent 6 }}
    ---
    apiVersion: v1
    kind: Pod
    metadata: {{- include "tenure.metadata" (list $ "restore") | nindent 6 }}
    spec:
      {{- include "tenure.pod" $ | nindent 6 }}
      terminationGracePeriodSeconds: 1
      containers:
        - name: restore
          {{- include "tenure.container" $.Values.image | nindent 10 }}
          command: [sleep, infinity]
          env:
            - { name: TENURE_NODE_ID, value: {{ $pod }} }
            - { name: TENURE_DATA_DIR, value: /data }
          volumeMounts: [{ name: data, mountPath: /data }]
      volumes: [{ name: data, persistentVolumeClaim: { claimName: data-{{ $pod }} } }]
  {{- end }}
