package nodes

import (
	"testing"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/fsm"
)

func TestJournalDeviceNeedsReplicasElsewhere(t *testing.T) {
	move := func(r *rig, allowLoss bool, why string) {
		t.Helper()
		r.want(inventory.Job{Kind: inventory.MoveJournal, Name: r.stores[0], AllowLoss: allowLoss}, why)
	}

	r := newRig(t)
	move(r, false, "")
	r.want(inventory.Job{Kind: inventory.MoveJournal, Name: uuid.NewString()}, "no drive has the store")
	r.apply(fsm.RemoveDrive{Node: "m2", Chunkserver: 2, Removal: fsm.DegradingRemoval}, nil)
	move(r, false, "")
	r.apply(fsm.RemoveDrive{Node: "m3", Chunkserver: 3, Removal: fsm.DegradingRemoval}, nil)
	move(r, false, "has all its drives on m1")
	move(r, true, "")

	v := newRig(t).view()
	v.pools = append(v.pools, fsm.Pool{Name: "archive", Class: "hdd", Replicas: 1}, fsm.Pool{Name: "scratch", Replicas: 1})
	if got := reason(v.checkJournal(inventory.Job{Name: "m1:c1"})); got != "pool scratch has one replica, so the failure of a journal device would lose its latest writes" {
		t.Error(got)
	}
}
