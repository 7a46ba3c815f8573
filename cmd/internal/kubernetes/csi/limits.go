package csi

import (
	"fmt"
	"strings"

	"google.golang.org/grpc/codes"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/phrase"
	"github.com/localsnap/localsnap/internal/quote"
)

// Lazy clones can reach two limits of the cluster: the length of a chain of clones, and the snapshots of a volume.
// Kubernetes shows the driver's error as an event, so the functions here add the next steps in its terms.

// isTooDeep reports whether the cluster has refused a clone because its source ends the longest possible chain.
func isTooDeep(err error) bool {
	return client.Refused(err, client.NotSupported) && strings.Contains(err.Error(), phrase.TooDeep)
}

// adviseOnDepth adds the next step to such a refusal. The clone would read from the volume source.
func adviseOnDepth(err error, source string) error {
	return refuse(codes.ResourceExhausted, fmt.Sprintf("%v. Ask an administrator to run localsnap clone flatten %s. The claim then binds by itself",
		err, quote.Argument(source)))
}

// adviseOnSnapshots adds the next steps to a refusal at the limit of snapshots. It returns any other error unchanged.
func adviseOnSnapshots(err error) error {
	if !client.Refused(err, client.SnapshotLimit) {
		return err
	}
	return fmt.Errorf("%w. Each lazy clone of a claim takes one of that claim's snapshots, and a deleted VolumeSnapshot counts while it has lazy clones. "+
		"Delete VolumeSnapshots, or ask an administrator to run localsnap clone flatten on some clones. Create further claims from one VolumeSnapshot", err)
}
