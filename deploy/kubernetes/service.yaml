# One DNS name for all members. Members bootstrap through it, and clients connect to it.
apiVersion: v1
kind: Service
metadata:
  name: tenure
  labels:
    app.kubernetes.io/name: tenure
spec:
  clusterIP: None
  # A member is ready only once it has a quorum, so it must be able to find unready members.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: tenure
  ports:
    - name: cluster
      port: 7001
    - name: ops
      port: 7080
