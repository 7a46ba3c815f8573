# A ReadWriteMany claim on the server of server.yaml. See docs/use/shared-files.md.
apiVersion: v1
kind: PersistentVolume
metadata: {name: shared}
spec:
  storageClassName: ""
  claimRef: {namespace: NAMESPACE, name: shared}
  accessModes: [ReadWriteMany]
  capacity: {storage: 10Gi}
  # The kubelet mounts the export, and it cannot resolve the name of a Service.
  nfs: {server: "ADDRESS", path: /files}
  # With hard, I/O waits for the next server. timeo limits the wait on a dead connection, in tenths of a second.
  mountOptions: [nfsvers=4.2, hard, timeo=50]
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: shared}
spec:
  storageClassName: ""
  volumeName: shared
  accessModes: [ReadWriteMany]
  resources: {requests: {storage: 10Gi}}
