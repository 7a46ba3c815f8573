package csi

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"

	"github.com/localsnap/localsnap/api/client"
)

// accessModes maps CSI's access modes to those of Kubernetes.
var accessModes = map[csi.VolumeCapability_AccessMode_Mode]string{
	csi.VolumeCapability_AccessMode_SINGLE_NODE_WRITER:        "ReadWriteOnce",
	csi.VolumeCapability_AccessMode_SINGLE_NODE_MULTI_WRITER:  "ReadWriteOnce",
	csi.VolumeCapability_AccessMode_SINGLE_NODE_SINGLE_WRITER: "ReadWriteOncePod",
	csi.VolumeCapability_AccessMode_MULTI_NODE_READER_ONLY:    "ReadOnlyMany",
	csi.VolumeCapability_AccessMode_MULTI_NODE_MULTI_WRITER:   "ReadWriteMany",
}

// record stores what a request tells about the PersistentVolume of a new volume. Kubernetes sends neither the
// class nor the Secrets, so the controller adds those once the PersistentVolume exists.
func (c controller) record(ctx context.Context, file string, p parameters, r *csi.CreateVolumeRequest) error {
	namespace, claim, named := strings.Cut(p.claim, "/")
	if !named {
		return nil
	}
	record := client.PersistentVolume{
		Namespace: namespace, Claim: claim, MkfsOptions: p.mkfs, Migratable: p.migratable, ReplayJournal: p.volumeContext(r)[keyReplay] != "",
	}
	for _, capability := range r.VolumeCapabilities {
		record.Block, record.FSType, record.MountOptions = capability.GetBlock() != nil, capability.GetMount().GetFsType(), capability.GetMount().GetMountFlags()
		if mode := accessModes[capability.GetAccessMode().GetMode()]; mode != "" && !slices.Contains(record.AccessModes, mode) {
			record.AccessModes = append(record.AccessModes, mode)
		}
	}
	d := c.driver
	err := d.API.SetPersistentVolume(ctx, client.SetPersistentVolumeRequest{User: d.User, File: file, PersistentVolume: record})
	if client.IsFinalRefusal(err) { // the volume works without its record
		d.Log.Warn("cannot record the PersistentVolume of the volume", "volume", file, "err", err)
	} else if err != nil {
		return refuse(codes.Unavailable, fmt.Sprintf("record the PersistentVolume of %s: %v", file, err))
	}
	select {
	case d.Created <- struct{}{}:
	default:
	}
	return nil
}
