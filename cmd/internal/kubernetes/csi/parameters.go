package csi

import (
	"context"
	"fmt"
	"maps"
	"path"
	"slices"
	"strconv"
	"strings"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/bytesize"
)

// kubernetesPrefix starts the parameters that the Kubernetes sidecars add.
const kubernetesPrefix = "csi.storage.k8s.io/"

// Keys of the volume context, which the orchestrator stores and passes to the Node service.
const (
	keyMkfs       = "mkfsOptions"
	keyReplay     = "replayJournal" // "true" lets a node write to a read-only claim to replay its journal
	keyMigratable = "migratable"    // "true" allows ReadWriteMany; see migration.go
	keyEncrypted  = "encrypted"     // "true" requires secretKey
)

// secretKey names the key of an encrypted volume in the secrets of a Node request.
const secretKey = "key"

// The lowest rate limits that the cluster accepts. The driver checks them itself, because a final
// error of CreateVolume must leave no volume.
const (
	minIOPS      = 10
	minBandwidth = 1 << 20
)

// parameters are the settings of a storage class, and the name of the claim.
type parameters struct {
	pool       string
	image      string // the volume whose newest image a claim without a content source gets
	mkfs       string
	migratable bool
	encrypted  bool
	lazy       bool // clones of snapshots and volumes are not flattened
	exact      bool // sizes are not rounded up to whole GiB
	iops       uint64
	bandwidth  bytesize.Bandwidth
	claim      string // NAMESPACE/NAME; empty if the orchestrator does not send it
}

func parseParameters(given map[string]string) (p parameters, err error) {
	for _, key := range slices.Sorted(maps.Keys(given)) {
		switch value := given[key]; {
		case key == "pool":
			p.pool = value
		case key == "image":
			if !strings.HasPrefix(value, "/") || strings.Contains(value, "@") {
				return p, refuse(codes.InvalidArgument, fmt.Sprintf("parameter image is %q: use the absolute path of a volume, such as /db/golden", value))
			}
			p.image = value
		case key == keyMkfs:
			p.mkfs = value
		case key == "lazy":
			p.lazy, err = parseSwitch(key, value)
		case key == "exactSize":
			p.exact, err = parseSwitch(key, value)
		case key == keyEncrypted:
			p.encrypted, err = parseSwitch(key, value)
		case key == keyMigratable:
			if value != "true" && value != "false" {
				return p, refuse(codes.InvalidArgument, fmt.Sprintf(`parameter migratable is %q: use "true" or "false"`, value))
			}
			p.migratable = value == "true"
		case key == "iops":
			if p.iops, err = strconv.ParseUint(value, 10, 32); err != nil || p.iops < minIOPS {
				return p, refuse(codes.InvalidArgument, fmt.Sprintf("parameter iops is %q: use a number of at least %d", value, minIOPS))
			}
		case key == "bandwidth":
			if p.bandwidth.UnmarshalText([]byte(value)) != nil || p.bandwidth < minBandwidth {
				return p, refuse(codes.InvalidArgument, fmt.Sprintf("parameter bandwidth is %q: use a rate of at least 1MB/s", value))
			}
		case !strings.HasPrefix(key, kubernetesPrefix):
			return p, refuse(codes.InvalidArgument, fmt.Sprintf("unknown parameter %q: use pool, image, lazy, exactSize, encrypted, mkfsOptions, migratable, iops, bandwidth or %sfstype", key, kubernetesPrefix))
		}
		if err != nil {
			return p, err
		}
	}
	p.claim = path.Join(given[kubernetesPrefix+"pvc/namespace"], given[kubernetesPrefix+"pvc/name"])
	return p, nil
}

func parseSwitch(key, value string) (bool, error) {
	on, err := strconv.ParseBool(value)
	if err != nil {
		return false, refuse(codes.InvalidArgument, fmt.Sprintf(`parameter %s is %q: use "true" or "false"`, key, value))
	}
	return on, nil
}

// volumeContext returns the context of the volume that r creates.
func (p parameters) volumeContext(r *csi.CreateVolumeRequest) map[string]string {
	values := make(map[string]string)
	if p.mkfs != "" {
		values[keyMkfs] = p.mkfs
	}
	if p.migratable {
		values[keyMigratable] = "true"
	}
	if p.encrypted {
		values[keyEncrypted] = "true"
	}
	if r.VolumeContentSource != nil && slices.ContainsFunc(r.VolumeCapabilities, readOnly) {
		values[keyReplay] = "true"
	}
	return values
}

// configure sets the rate limit and label of a new volume. Its errors are retried, because the
// volume exists.
func (c controller) configure(ctx context.Context, file string, p parameters) error {
	d := c.driver
	if p.iops != 0 || p.bandwidth != 0 {
		err := d.API.LowerLimit(ctx, client.LowerLimitRequest{User: d.User, File: file, IOPS: p.iops, Bandwidth: uint64(p.bandwidth)})
		if err != nil {
			return refuse(codes.Unavailable, fmt.Sprintf("set the rate limit of %s: %v", file, err))
		}
	}
	if p.claim == "" {
		return nil
	}
	err := d.API.LabelFile(ctx, client.LabelFileRequest{User: d.User, File: file, Label: p.claim})
	if client.IsFinalRefusal(err) { // the volume works without its label
		d.Log.Warn("cannot label the volume with its claim", "volume", file, "claim", p.claim, "err", err)
	} else if err != nil {
		return refuse(codes.Unavailable, fmt.Sprintf("label %s: %v", file, err))
	}
	return nil
}
