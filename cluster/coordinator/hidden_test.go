package coordinator

import (
	"testing"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/fsm"
)

// A gateway serves a snapshot to the user that the leader names as its owner.
func TestHiddenSnapshotIsServedOnlyToRoot(t *testing.T) {
	virtual(t, func(t *testing.T) {
		r, hidden := newRig(t), uuid.New()
		c, _ := r.lead()
		r.makeVolume(c, "/gold", 0)
		r.do(c, fsm.Upgrade{Format: fsm.Format}, fsm.ChangeOwner{Path: "/gold", Owner: "ann"},
			fsm.Clone{User: "ann", Path: "/gold", Destination: "/job", Lazy: true, UUID: uuid.New(), Hidden: hidden})

		var found wire.Volume
		if err := wire.Ask(t.Context(), r.greet(), wire.KindStat, wire.Open{Snapshot: hidden.String()}, &found); err != nil {
			t.Fatal(err)
		}
		if found.User != fsm.Root || !found.ReadOnly {
			t.Errorf("the leader describes the snapshot as %+v", found)
		}
	})
}
