apiVersion: v2
name: localsnap
description: Replicated block volumes on the nodes' own disks, with snapshots and clones
type: application
# make release fills in both versions, and the tag of the image, from the file VERSION.
version: 0.0.0
appVersion: 0.0.0
kubeVersion: ">=1.30.0-0"
keywords: [storage, csi, snapshots]
