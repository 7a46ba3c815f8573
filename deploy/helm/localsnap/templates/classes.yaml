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
{{- if or (.Capabilities.APIVersions.Has "kubevirt.io/v1") (.Capabilities.APIVersions.Has "cdi.kubevirt.io/v1beta1") }}
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: localsnap-vm}
provisioner: localsnap.csi
parameters: {migratable: "true", csi.storage.k8s.io/fstype: {{ .Values.storageClass.fsType }}}
allowVolumeExpansion: true
{{- end }}
{{- if .Capabilities.APIVersions.Has "cdi.kubevirt.io/v1beta1" }}
---
# KubeVirt's importer has no defaults for this driver. Each profile has the name of its class.
apiVersion: cdi.kubevirt.io/v1beta1
kind: StorageProfile
metadata: {name: localsnap}
spec:
  claimPropertySets:
  - {accessModes: [ReadWriteOnce], volumeMode: Block}
  - {accessModes: [ReadWriteOnce], volumeMode: Filesystem}
  cloneStrategy: csi-clone
---
apiVersion: cdi.kubevirt.io/v1beta1
kind: StorageProfile
metadata: {name: localsnap-vm}
spec:
  claimPropertySets:
  - {accessModes: [ReadWriteMany], volumeMode: Block}
  - {accessModes: [ReadWriteOnce], volumeMode: Block}
  - {accessModes: [ReadWriteOnce], volumeMode: Filesystem}
  cloneStrategy: csi-clone
{{- end }}
