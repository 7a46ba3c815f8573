apiVersion: v2
name: localsnap
description: Replicated block volumes on the nodes' own disks, with snapshots and clones
type: application
version: 0.3.0-dev
kubeVersion: ">=1.30.0-0"
keywords: [storage, csi, snapshots]
