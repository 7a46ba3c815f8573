# Describes the driver to the suite. docs/develop/testing.md explains the capabilities that are false.
StorageClass: {FromExistingClassName: localsnap}
SnapshotClass: {FromExistingClassName: localsnap}
GroupSnapshotClass: {FromExistingClassName: localsnap}
VolumeAttributesClass: {FromExistingClassName: limited}
Timeouts: {PodStartSlow: 5m} # a few failures must not use up the hour
DriverInfo:
  Name: localsnap.csi
  SupportedSizeRange: {Min: 1Gi}
  SupportedMountOption: {noatime: {}}
  Capabilities:
    persistence: true
    block: true
    exec: true
    fsGroup: true
    multipods: true
    multiplePVsSameID: true
    capReadOnlyMany: true
    readWriteOncePod: true
    snapshotDataSource: true
    pvcDataSource: true
    groupSnapshot: true
    controllerExpansion: true
    nodeExpansion: true
    offlineExpansion: true
    capacity: true

    onlineExpansion: false
    RWX: false
    topology: false
    volumeLimits: false
    volumeMountGroup: false
    seLinuxMount: false
    snapshotMetadata: false
