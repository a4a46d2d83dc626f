# An idle client of the cluster, for commands such as `kubectl exec tenure-admin -- tenure status`.
# Your own clients need the same settings, with their own certificates.
apiVersion: v1
kind: Pod
metadata:
  name: tenure-admin
  labels:
    app.kubernetes.io/name: tenure-admin
spec:
  automountServiceAccountToken: false
  enableServiceLinks: false
  # As process 1, sleep ignores SIGTERM.
  terminationGracePeriodSeconds: 1
  securityContext:
    runAsNonRoot: true
    runAsUser: 65532
    runAsGroup: 65532
    fsGroup: 65532
    seccompProfile:
      type: RuntimeDefault
  containers:
    - name: admin
      image: registry.example.com/tenure:0.1.0
      command: [sleep, infinity]
      env:
        - name: TENURE_CONNECT
          value: tenure:7001
        - name: TENURE_NODE_ID
          value: admin
        - name: TENURE_TLS_CA
          value: /etc/tenure/ca.pem
        - name: TENURE_TLS_CERT
          value: /etc/tenure/admin.pem
        - name: TENURE_TLS_KEY
          value: /etc/tenure/admin.key
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities:
          drop: [ALL]
      volumeMounts:
        - name: secrets
          mountPath: /etc/tenure
          readOnly: true
  volumes:
    - name: secrets
      secret:
        secretName: tenure-admin
        # 0440 in octal. The default mode would make the key world-readable.
        defaultMode: 288
