# The classes for PersistentVolumeClaims and VolumeSnapshots.
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: localsnap}
provisioner: localsnap.csi
parameters: {csi.storage.k8s.io/fstype: ext4} # ext4, xfs or btrfs
allowVolumeExpansion: true
---
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshotClass
metadata: {name: localsnap}
driver: localsnap.csi
deletionPolicy: Delete
