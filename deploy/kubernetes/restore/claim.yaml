# The volume of tenure-0, which the StatefulSet adopts by its name. It must match the StatefulSet's
# volumeClaimTemplates.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-tenure-0
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests:
      storage: 2Gi
