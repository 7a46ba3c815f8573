package nodes

import (
	"fmt"

	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/fsm"
)

// checkJournal returns an error unless the journal of a store may move to a journal device.
func (v *View) checkJournal(job inventory.Job) error {
	d := v.drive(job.Name)
	if d == nil || d.cs == nil {
		return &fsm.Error{Kind: fsm.NotExist, Detail: fmt.Sprintf("no drive has the store %.80q: see localsnap drive list", job.Name)}
	}
	if job.AllowLoss {
		return nil
	}
	const risk = "so the failure of a journal device would lose its latest writes"
	for _, pool := range v.pools {
		switch {
		case pool.Class != d.cs.Class:
		case pool.Replicas == 1:
			return refuse("pool %s has one replica, %s", pool.Name, risk)
		case v.hasWholeClass(d.node, pool.Class):
			return refuse("pool %s has all its drives on %s, %s", pool.Name, d.node.Name, risk)
		}
	}
	return nil
}

// hasWholeClass reports whether no other node has a drive of a class that stays in service.
func (v *View) hasWholeClass(n *node, class string) bool {
	for _, cs := range v.chunkservers {
		if cs.Class == class && !cs.Draining && cs.drive.node != n {
			return false
		}
	}
	return true
}
