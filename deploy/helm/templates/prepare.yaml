{{- if not (regexMatch "^[a-z][a-z0-9-]{0,39}$" .Release.Name) }}
{{- fail "release name: start it with a letter, and use at most 40 letters, digits and hyphens" }}
{{- end }}

{{- define "tenure.hook" -}}
labels: {{- include "tenure.labels" (list $ "prepare") | nindent 2 }}
annotations:
  helm.sh/hook: pre-install,pre-upgrade,pre-rollback
  helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
{{- end }}

{{- $secrets := dict }}
{{- range list "ca" "member" "redis" "admin" "passwords" "acl" }}
{{- $_ := set $secrets . (include "tenure.secret" (list $ .)) }}
{{- end }}
{{- range $name, $clients := .Values.certificates.clients }}
{{- $_ := set $secrets (print "client-" $name) (print $.Release.Name "-client-" $name) }}
{{- range $clients }}
{{- if regexMatch (printf "^(admin|%s-(member|redis)-.*)$" $.Release.Name) . }}
{{- fail (printf "certificates.clients: the chart uses the name %s itself" .) }}
{{- end }}
{{- end }}
{{- end }}
{{- $existing := values .Values.existingSecrets | compact | sortAlpha }}
{{- $generated := values $secrets | sortAlpha }}
{{- range $existing }}{{ $generated = without $generated . }}{{ end -}}

apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ .Release.Name }}-prepare
  {{- include "tenure.hook" $ | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ .Release.Name }}-prepare
  {{- include "tenure.hook" $ | nindent 2 }}
rules:
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: {{ values $secrets | sortAlpha | toJson }}
    verbs: [get]
  {{- with $generated }}
  - { apiGroups: [""], resources: [secrets], resourceNames: {{ toJson . }}, verbs: [create, patch] }
  {{- end }}
  - apiGroups: [apps]
    resources: [statefulsets]
    resourceNames: [{{ .Release.Name }}-member, {{ .Release.Name }}-redis]
    verbs: [get]
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    resourceNames: [data-{{ .Release.Name }}-member-0]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ .Release.Name }}-prepare
  {{- include "tenure.hook" $ | nindent 2 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ .Release.Name }}-prepare }
subjects: [{ kind: ServiceAccount, name: {{ .Release.Name }}-prepare }]
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "tenure.jobName" (list $ "prepare") }}
  {{- include "tenure.hook" $ | nindent 2 }}
    helm.sh/hook-weight: "1"
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 1
  # Below Helm's default timeout, so that the log is shown.
  activeDeadlineSeconds: 240
  ttlSecondsAfterFinished: 3600
  template:
    metadata: {{- include "tenure.podMetadata" (list $ "prepare" dict) | nindent 6 }}
    spec:
      {{- include "tenure.pod" $ | nindent 6 }}
      serviceAccountName: {{ .Release.Name }}-prepare
      restartPolicy: Never
      terminationGracePeriodSeconds: 1
      containers:
        - name: prepare
          {{- include "tenure.container" .Values.image | nindent 10 }}
          {{- include "tenure.script" (list $ "api" "group" "prepare") | nindent 10 }}
          env:
            {{- include "tenure.environment" $ | nindent 12 }}
            - { name: MEMBERS, value: {{ .Values.members.replicas | quote }} }
            - name: SERVERS
              value: {{ empty .Values.redis.image | ternary 0 .Values.redis.replicas | quote }}
            - { name: RENEW_BEFORE_DAYS, value: {{ .Values.certificates.renewBeforeDays | quote }} }
            - { name: EXISTING_SECRETS, value: {{ join " " $existing | quote }} }
            - { name: CA_SECRET, value: {{ $secrets.ca }} }
            - { name: MEMBER_SECRET, value: {{ $secrets.member }} }
            - { name: ADMIN_SECRET, value: {{ $secrets.admin }} }
            - { name: ACL_SECRET, value: {{ $secrets.acl }} }
            - { name: PASSWORD_SECRET, value: {{ $secrets.passwords }} }
            # Each line has a Secret, and the names in its certificates.
            - name: CERTIFICATES
              value: |-
                {{ $secrets.member }}
                {{- include "tenure.pods" (list $ "member" .Values.members.replicas) }}
                {{ $secrets.admin }} admin
                {{- if .Values.redis.image }}
                {{ $secrets.redis }}
                {{- include "tenure.pods" (list $ "redis" .Values.redis.replicas) }}
                {{- end }}
                {{- range $name, $clients := .Values.certificates.clients }}
                {{ get $secrets (print "client-" $name) }} {{ join " " $clients }}
                {{- end }}
          {{- include "tenure.smallResources" $ | nindent 10 }}
          volumeMounts:
            - { name: account, mountPath: /var/run/secrets/kubernetes.io/serviceaccount }
            - { name: scratch, mountPath: /tmp }
      volumes:
        {{- include "tenure.accountVolume" $ | nindent 8 }}
        - { name: scratch, emptyDir: { medium: Memory } }
