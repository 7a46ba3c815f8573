package actions

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/internal/apierror"
	"github.com/localsnap/localsnap/api/internal/measure"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/fsm"
)

// getAttachments reports the attachments of one volume and its snapshots, or of all volumes, to their owner.
func getAttachments(p *params) operation {
	user, file := p.required("User"), p.filled("File")
	return func(ctx context.Context, m Metadata) (reply, error) {
		gateways, err := m.Gateways()
		if err != nil {
			return nil, err
		}
		answer := &client.VolumeAttachmentsReply{}
		return answer, m.Read(ctx, func(s *fsm.State) error {
			attachments, err := attachmentsOf(s, user, file)
			if err == nil {
				answer.Attachments, err = renderAttachments(s, attachments, gateways)
			}
			return err
		})
	}
}

// attachmentsOf returns the attachments of a user's volume or, without a file, of all that the user owns.
func attachmentsOf(s *fsm.State, user, file string) ([]fsm.Attachment, error) {
	if file != "" {
		v, err := s.Volume(user, file)
		if err != nil {
			return nil, err
		}
		return s.AttachmentsOf(v.ID), nil
	}
	return slices.DeleteFunc(slices.Collect(s.GatewayAttachments()), func(a fsm.Attachment) bool {
		v, err := s.VolumeByID(a.Volume)
		return err == nil && user != fsm.Root && v.User != user
	}), nil
}

func renderAttachments(s *fsm.State, attachments []fsm.Attachment, gateways map[string]cluster.Gateway) ([]client.Attachment, error) {
	attachments = slices.DeleteFunc(attachments, func(a fsm.Attachment) bool {
		v, _ := s.VolumeByID(a.Volume)
		return v.IsTarget()
	})
	rendered := make([]client.Attachment, len(attachments))
	for i, a := range attachments {
		volume, err := s.VolumeByID(a.Volume)
		if err != nil {
			return nil, err
		}
		gateway := gateways[a.Gateway]
		rendered[i] = client.Attachment{
			ID: a.ID, File: volume.Path, FileID: measure.FileID(volume), Readonly: a.ReadOnly, Gateway: a.Gateway,
			Connected: gateway.Connected, Silent: uint64(gateway.Silent / time.Microsecond), Traffic: client.Traffic(gateway.Traffic[a.ID]),
			Reservation: given(a.Reservation),
		}
		rendered[i].Recent, rendered[i].RecentTimings = recentOf(gateway, a.ID)
		if timings, reported := gateway.Timings[a.ID]; reported {
			rendered[i].Timings = new(client.Timings(timings))
		}
		if a.Snapshot != uuid.Nil {
			snapshot, err := s.ReadableSnapshot(fsm.Root, a.Snapshot, "")
			if err != nil {
				return nil, err
			}
			rendered[i].Snapshot = snapshot.Name
			if snapshot.Hidden {
				rendered[i].Snapshot = snapshot.UUID.String()
			}
		}
	}
	return rendered, nil
}

// recentOf returns the I/O of an attachment between its gateway's last two heartbeats, or nil if there was only one.
func recentOf(g cluster.Gateway, attachment uint64) (recent *client.Recent, timings *client.Timings) {
	before := g.Previous
	if before.Renewed.IsZero() {
		return nil, nil
	}

	if all, reported := g.Timings[attachment]; reported {
		timings = new(client.Timings(all.Since(before.Timings[attachment])))
	}
	traffic := g.Traffic[attachment].Since(before.Traffic[attachment])
	return &client.Recent{Period: uint64(g.Renewed.Sub(before.Renewed).Microseconds()), Traffic: client.Traffic(traffic)}, timings
}

// volumeWithID returns the volume of a user whose measure.FileID is id. It may be in the recycle bin.
func volumeWithID(s *fsm.State, user, id string) (fsm.Volume, error) {
	missing := apierror.New(client.NotExist, "%.64s has no volume with the ID %.64q", user, id)
	var internal chunk.VolumeID
	if _, err := fmt.Sscanf(id, "%d-", &internal); err != nil {
		return fsm.Volume{}, missing
	}
	v, err := s.VolumeByFirstID(internal)
	if err != nil || measure.FileID(v) != id || v.Purging || v.IsTarget() || user != v.User && user != fsm.Root {
		return fsm.Volume{}, missing
	}
	return v, nil
}
