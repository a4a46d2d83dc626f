{{/* The helpers that concern one component take (list $ COMPONENT). */}}

{{- define "tenure.labels" -}}
app.kubernetes.io/name: tenure
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{- define "tenure.metadata" -}}
name: {{ (first .).Release.Name }}-{{ last . }}
labels: {{- include "tenure.labels" . | nindent 2 }}
{{- end }}

{{- define "tenure.secret" -}}
{{- $generated := printf "%s-%s" (first .).Release.Name (last .) -}}
{{ get (first .).Values.existingSecrets (last .) | default $generated }}
{{- end }}

{{/* The names of a StatefulSet's pods. Takes (list $ COMPONENT COUNT). */}}
{{- define "tenure.pods" -}}
{{- range until (int (last .)) }} {{ (first $).Release.Name }}-{{ index $ 1 }}-{{ . }}{{ end }}
{{- end }}

{{/* The command of a container that runs some files of scripts/. Takes (list $ NAME...). */}}
{{- define "tenure.script" -}}
command:
  - bash
  - -c
  - |
    {{- range rest . }}
    {{- (first $).Files.Get (printf "scripts/%s.sh" .) | nindent 4 }}
    {{- end }}
{{- end }}

{{/* Takes (list $ COMPONENT ANNOTATIONS). */}}
{{- define "tenure.podMetadata" -}}
labels: {{- include "tenure.labels" (slice . 0 2) | nindent 2 }}
annotations: {{ merge dict ((first .).Values.podAnnotations | default dict) (last .) | toJson }}
{{- end }}

{{/* A Job cannot be changed, so its name depends on its contents. */}}
{{- define "tenure.jobName" -}}
{{- $inputs := list (first .).Release.Revision (first .).Chart.Version (first .).Values -}}
{{ (first .).Release.Name }}-{{ last . }}-{{ toJson $inputs | sha256sum | trunc 8 }}
{{- end }}

{{/* With "tenure.container", the defaults meet the `restricted` Pod Security level. */}}
{{- define "tenure.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
{{- with .Values.imagePullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ . }}
  {{- end }}
{{- end }}
securityContext: {{ toJson .Values.podSecurityContext }}
nodeSelector: {{ toJson .Values.nodeSelector }}
tolerations: {{ toJson .Values.tolerations }}
{{- with .Values.priorityClassName }}
priorityClassName: {{ . }}
{{- end }}
{{- end }}

{{/* Takes the image. */}}
{{- define "tenure.container" -}}
image: {{ required "image: set it to the image of the tenure command" . | quote }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
{{- end }}

{{/* For the containers that run only scripts. */}}
{{- define "tenure.smallResources" -}}
resources: {{ toJson .Values.scripts.resources }}
{{- end }}

{{- define "tenure.environment" -}}
- { name: RELEASE, value: {{ .Release.Name | quote }} }
- { name: NAMESPACE, valueFrom: { fieldRef: { fieldPath: metadata.namespace } } }
- { name: POD, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
- { name: POD_IP, valueFrom: { fieldRef: { fieldPath: status.podIP } } }
- { name: GROUP, value: {{ .Values.redis.group | quote }} }
{{- end }}

{{- define "tenure.adminEnvironment" -}}
- { name: TENURE_CONNECT, value: "{{ .Release.Name }}-cluster:7001" }
- { name: TENURE_NODE_ID, value: admin }
- { name: TENURE_TLS_CA, value: /etc/tenure/ca.pem }
- { name: TENURE_TLS_CERT, value: /etc/tenure/admin.pem }
- { name: TENURE_TLS_KEY, value: /etc/tenure/admin.key }
{{- end }}

{{/* A component's certificates and some passwords. Takes (list $ COMPONENT PASSWORD...). */}}
{{- define "tenure.credentialsVolume" -}}
- name: credentials
  projected:
    # 0440 in octal. The default mode would make the keys world-readable.
    defaultMode: 288
    sources:
      - secret: { name: {{ include "tenure.secret" (slice . 0 2) }} }
      {{- if eq (index . 1) "member" }}
      - secret: { name: {{ include "tenure.secret" (list (first .) "acl") }} }
      {{- end }}
      {{- $secret := include "tenure.secret" (list (first .) "passwords") }}
      {{- range slice . 2 }}
      - secret: { name: {{ $secret }}, items: [{ key: {{ . }}, path: {{ . }} }] }
      {{- if hasSuffix "-password" . }}
      # This key exists only during a rotation.
      - secret:
          name: {{ $secret }}
          optional: true
          items: [{ key: {{ . }}-alternate, path: {{ . }}-alternate }]
      {{- end }}
      {{- end }}
{{- end }}

{{/* Unlike the automatic mount, this gives the token to only one container. */}}
{{- define "tenure.accountVolume" -}}
- name: account
  projected:
    sources:
      - serviceAccountToken: { path: token }
      - configMap: { name: kube-root-ca.crt }
{{- end }}

{{/* Takes (list $ SIZE). */}}
{{- define "tenure.claim" -}}
accessModes: [ReadWriteOnce]
resources: { requests: { storage: {{ last . }} } }
{{- with (first .).Values.storageClass }}
storageClassName: {{ . }}
{{- end }}
{{- end }}

{{/* Unlike a required anti-affinity, this allows a cluster of one node. */}}
{{- define "tenure.spread" -}}
{{- $spread := (first .).Values.spread }}
{{- $keys := list "kubernetes.io/hostname" }}
{{- if eq $spread "zones" }}{{ $keys = append $keys "topology.kubernetes.io/zone" }}{{ end -}}
topologySpreadConstraints:
  {{- range $keys }}
  - topologyKey: {{ . }}
    maxSkew: 1
    whenUnsatisfiable: {{ eq $spread "preferred" | ternary "ScheduleAnyway" "DoNotSchedule" }}
    labelSelector:
      matchLabels: {{- include "tenure.labels" $ | nindent 8 }}
  {{- end }}
{{- end }}

{{- define "tenure.disruptionBudget" -}}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{- include "tenure.metadata" . | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "tenure.labels" . | nindent 6 }}
{{- end }}
