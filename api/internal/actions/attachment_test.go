package actions

import (
	"testing"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/internal/access"
	"github.com/localsnap/localsnap/api/internal/leadertest"
	"github.com/localsnap/localsnap/fsm"
)

// After a restore, each idle volume has a placeholder until its fence. No gateway has such a volume open.
func TestListsOfOpenVolumesOmitPlaceholders(t *testing.T) {
	t.Parallel()
	w := newEmptyLeader(t)
	w.Must(t, fsm.CreateVolume{User: "ann", Path: "/idle", Size: 1 << 30})
	w.Must(t, fsm.Revive{Time: uint64(leadertest.Epoch.UnixMicro()), Chunkservers: 1})
	w.Must(t, fsm.CreateVolume{User: "ann", Path: "/open", Size: 1 << 30})
	w.Must(t, fsm.Attach{Path: "/open", Gateway: "g", Session: uuid.New()})

	admin := access.Caller{Admin: true}
	holders := w.execute(admin, "GetAttachments", "User=ann&File=/idle", "").(*client.VolumeAttachmentsReply).Attachments
	if len(holders) != 1 {
		t.Fatalf("the idle volume has the attachments %+v, want its placeholder", holders)
	}

	for action, listed := range map[string][]client.Attachment{
		"ListAttachments": w.execute(admin, "ListAttachments", "", "").(*client.AttachmentsReply).Attachments,
		"GetAttachments":  w.execute(admin, "GetAttachments", "User=ann", "").(*client.VolumeAttachmentsReply).Attachments,
	} {
		if len(listed) != 1 || listed[0].File != "/open" {
			t.Errorf("%s returned %+v, want only /open", action, listed)
		}
	}

	disks := w.execute(admin, "CheckDisableUser", "For=ann", "").(*client.CheckDisableUserReply).Disks
	if len(disks) != 1 || disks[0].File != "/open" {
		t.Errorf("CheckDisableUser returned %+v, want only /open", disks)
	}
}
