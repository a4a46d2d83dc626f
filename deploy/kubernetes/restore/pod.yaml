# An idle pod with the volume of tenure-0, in which to run `tenure snapshot restore`. See
# docs/operations/kubernetes.md, "Back up and restore".
apiVersion: v1
kind: Pod
metadata:
  name: tenure-restore
  labels:
    app.kubernetes.io/name: tenure-restore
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
    - name: restore
      image: registry.example.com/tenure:0.1.0
      command: [sleep, infinity]
      env:
        - name: TENURE_NODE_ID
          value: tenure-0
        - name: TENURE_DATA_DIR
          value: /var/lib/tenure
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities:
          drop: [ALL]
      volumeMounts:
        - name: data
          mountPath: /var/lib/tenure
  volumes:
    - name: data
      persistentVolumeClaim:
        claimName: data-tenure-0
