package csi

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"

	"github.com/localsnap/localsnap/api/client"
)

// attributes are the settings of a VolumeAttributesClass. A rate of 0 stays as it is.
// The pool is not among them, because a move needs a gateway, and the controller has none.
type attributes struct{ iops, bandwidth uint64 }

func parseAttributes(given map[string]string) (attributes, error) {
	for _, key := range slices.Sorted(maps.Keys(given)) {
		if key != "iops" && key != "bandwidth" && !strings.HasPrefix(key, kubernetesPrefix) {
			return attributes{}, refuse(codes.InvalidArgument, fmt.Sprintf("a VolumeAttributesClass cannot change %q: use iops or bandwidth", key))
		}
	}
	p, err := parseParameters(given)
	return attributes{p.iops, uint64(p.bandwidth)}, err
}

// exceeds reports whether a rate is above a limit.
func (a attributes) exceeds(l client.Limit) bool {
	return l.IOPS != 0 && a.iops > l.IOPS || l.Bandwidth != 0 && a.bandwidth > l.Bandwidth
}

// checkInherited returns an error if a rate is above the binding limit that a clone inherits from source.
func (a attributes) checkInherited(source client.FileInfo) error {
	if source.BindingLimit == nil || !a.exceeds(*source.BindingLimit) {
		return nil
	}
	return refuse(codes.InvalidArgument, fmt.Sprintf("the VolumeAttributesClass has a higher rate than the limit that a clone inherits from %s: "+
		"use a class with lower rates, or ask an administrator to raise that limit with localsnap volume limit", source.File))
}

// ControllerModifyVolume applies a VolumeAttributesClass.
func (c controller) ControllerModifyVolume(ctx context.Context, r *csi.ControllerModifyVolumeRequest) (*csi.ControllerModifyVolumeResponse, error) {
	if r.VolumeId == "" {
		return nil, refuse(codes.InvalidArgument, "volume_id is required")
	}
	wanted, err := parseAttributes(r.MutableParameters)
	if err != nil {
		return nil, err
	}
	if _, err := c.volume(ctx, r.VolumeId); err != nil {
		return nil, err
	}
	if err := c.adjustLimit(ctx, r.VolumeId, wanted); err != nil {
		return nil, err
	}
	return &csi.ControllerModifyVolumeResponse{}, nil
}

// adjustLimit sets rates that a later call can raise again.
func (c controller) adjustLimit(ctx context.Context, file string, wanted attributes) error {
	if wanted == (attributes{}) {
		return nil
	}
	d := c.driver
	return d.API.LowerLimit(ctx, client.LowerLimitRequest{User: d.User, File: file, IOPS: wanted.iops, Bandwidth: wanted.bandwidth, Adjustable: true})
}
