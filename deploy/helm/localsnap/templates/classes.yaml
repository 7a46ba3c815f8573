apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata: {name: localsnap.csi}
spec:
  attachRequired: true # ControllerUnpublishVolume releases the volumes of a failed node
  fsGroupPolicy: File
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: localsnap
  annotations: {storageclass.kubernetes.io/is-default-class: "{{ .Values.storageClass.default }}"}
provisioner: localsnap.csi
parameters: {csi.storage.k8s.io/fstype: {{ .Values.storageClass.fsType }}}
allowVolumeExpansion: true
{{- if .Capabilities.APIVersions.Has "snapshot.storage.k8s.io/v1" }}
---
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshotClass
metadata: {name: localsnap}
driver: localsnap.csi
deletionPolicy: Delete
{{- end }}
{{- if .Capabilities.APIVersions.Has "groupsnapshot.storage.k8s.io/v1" }}
---
apiVersion: groupsnapshot.storage.k8s.io/v1
kind: VolumeGroupSnapshotClass
metadata: {name: localsnap}
driver: localsnap.csi
deletionPolicy: Delete
{{- end }}
