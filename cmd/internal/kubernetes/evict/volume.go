package evict

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/kubernetes/csi"
	"github.com/localsnap/localsnap/cmd/internal/kubernetes/kube"
)

// A volume is a localsnap volume as one suspect uses it.
type volume struct {
	path         string
	attachment   kube.VolumeAttachment // zero if there is none
	reservations []string              // UUIDs of those that the CSI driver created on the node
	connected    bool                  // the gateway that serves one of them has a session with the leader
	obstacle     string                // why the node cannot lose the volume now, as a clause; empty if it can
}

// noSuchVolume are the codes for a path that is not a volume of the user.
var noSuchVolume = []client.Code{client.NotExist, client.InvalidUser, client.InvalidArgument, client.NotSupported}

// volume reads the state of one volume.
func (s *suspect) volume(ctx context.Context, path string) (v volume, err error) {
	v.path = path
	if v.attachment, err = s.Kube.VolumeAttachment(ctx, kube.CSIVolume{Driver: csi.Name, VolumeHandle: path}, s.name); err != nil {
		return v, err
	}
	err = s.readLeases(ctx, &v, cmp.Or(v.attachment.NodeID(), s.name))
	// A static PersistentVolume can name anything. That must not hold up the node's other pods.
	if slices.ContainsFunc(noSuchVolume, func(c client.Code) bool { return client.Refused(err, c) }) {
		v.obstacle, err = fmt.Sprintf("user %s has no volume %s", s.User, path), nil
	}
	return v, err
}

// readLeases completes v with the reservations of a machine, and their attachments.
func (s *suspect) readLeases(ctx context.Context, v *volume, machine string) error {
	driver := csi.Driver{API: s.API, User: s.User, Dir: s.Dir}
	ids, err := driver.NodeIDs(ctx, v.path, machine)
	if err != nil {
		return err
	}
	others := make(map[string]client.Reservation) // reservations that are not the node's, by UUID
	for r, err := range client.All(func(p client.Page) ([]client.Reservation, error) {
		found, err := s.API.GetReservations(ctx, client.ReservationsRequest{User: s.User, File: v.path, Page: p})
		return found.Reservations, err
	}) {
		if err != nil {
			return err
		}
		if slices.Contains(ids, r.Machine) && r.Name == "" && r.Purpose == csi.Purpose {
			v.reservations = append(v.reservations, r.UUID)
			continue
		}
		others[r.UUID] = r
	}
	for _, r := range others {
		harmless, err := s.harmless(ctx, v, r)
		if err != nil {
			return err
		}
		if !harmless {
			v.obstacle = fmt.Sprintf("volume %s is reserved for another disk, on %s", v.path, r.Machine)
		}
	}
	found, err := s.API.GetAttachments(ctx, client.VolumeAttachmentsRequest{User: s.User, File: v.path})
	for _, a := range found.Attachments {
		if _, other := others[a.Reservation]; other || a.Reservation == "" {
			continue
		}
		// The attachment is the node's, or its reservation has ended and may have been the node's.
		v.connected = v.connected || a.Connected && slices.Contains(v.reservations, a.Reservation)
		v.obstacle = fmt.Sprintf("the lease on volume %s has not ended yet: if that persists, run localsnap doctor", v.path)
	}
	return err
}

// harmless reports whether a reservation that is not known as the node's cannot let the node write.
// A writer may be the node under another name, unless it is the other node of a migration.
func (s *suspect) harmless(ctx context.Context, v *volume, r client.Reservation) (bool, error) {
	switch {
	case r.Readonly, slices.Contains(v.reservations, r.Peer):
		return true, nil
	case r.Purpose != csi.Purpose || r.Machine == s.name:
		return false, nil
	}
	// The pair has ended, or has not begun.
	theirs, err := s.Kube.VolumeAttachment(ctx, kube.CSIVolume{Driver: csi.Name, VolumeHandle: v.path}, r.Machine)
	return theirs.Metadata.UID != "", err
}
