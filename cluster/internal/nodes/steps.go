package nodes

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/fsm"
)

// revocationLife is how long the revocation of a retired node is retained: identity.EnrolledValidity.
const revocationLife = 90 * 24 * time.Hour

// Busy reports whether any job is in progress.
func (v *View) Busy() bool {
	removing := func(d *drive) bool { return d.removal() != fsm.NoRemoval }
	return v.restart.Running() || slices.ContainsFunc(v.nodes, func(n *node) bool {
		return n.retiring() || v.inMaintenance(n) || slices.ContainsFunc(n.drives, removing)
	})
}

// Retiring reports whether a node is retiring, so that the view needs [View.CountAttachments].
func (v *View) Retiring() bool { return slices.ContainsFunc(v.nodes, (*node).retiring) }

// Steps returns the next steps of all jobs. They are independent of each other, except that at most
// one of them makes a node or server unavailable.
func (v *View) Steps() (steps []Step) {
	if v.restoring {
		return nil
	}
	disruptive, _ := v.restartStep()
	for _, n := range v.nodes {
		for _, d := range n.drives {
			steps = append(steps, v.removalStep(d)...)
		}
		if v.staleMaintenance(n) {
			steps = append(steps, commit(fsm.MaintainNode{Node: n.NodeInfo, Chunkservers: n.chunkserverIDs()})...)
		}
		if n.retiring() && disruptive == nil {
			disruptive, _ = v.retirementStep(n)
		}
		if next := v.nextLeader(); n.leads() && v.inMaintenance(n) && next != "" && disruptive == nil {
			disruptive = []Step{{Transfer: next}}
		}
	}
	return append(steps, disruptive...)
}

// staleMaintenance reports whether a node is not in maintenance, but its record or one of its chunkservers
// still has one. That happens when a maintenance expires, and when a node adopts a drive from another.
func (v *View) staleMaintenance(n *node) bool {
	if v.inMaintenance(n) {
		return false
	}
	if n.Maintenance != 0 {
		return true
	}
	if !n.Reports && len(n.Drives) > 0 { // its successor is joining, and MaintainNode would drop the record
		return false
	}
	return slices.ContainsFunc(n.drives, func(d *drive) bool { return d.cs != nil && d.cs.Maintenance != 0 })
}

// nextLeader returns a server other than the leader that no job is about to stop, or "". It prefers one that
// has the main network, because an isolated one would hand the leadership on.
func (v *View) nextLeader() string {
	eligible := func(n *node) bool {
		s := n.server
		return s != nil && s.helpsQuorum() && !s.Leader && v.dependable(n) && !n.retiring()
	}
	n := cmp.Or(v.find(func(n *node) bool { return eligible(n) && !n.isolated() }), v.find(eligible))
	if n == nil {
		return ""
	}
	return n.server.ID
}

// empty reports whether no copyset lists a drive, and none will.
func (v *View) empty(d *drive) bool {
	return !v.restoring && (d.cs == nil || d.cs.Draining && d.cs.replicas == 0)
}

// removalStep drains the chunkserver of a drive that is being removed, and unregisters it once it is
// empty and has stopped.
func (v *View) removalStep(d *drive) []Step {
	removal := d.removal()
	if d.node.retiring() {
		removal = max(removal, d.node.Retirement.Removal)
	}
	switch {
	case removal != d.removal(), d.cs != nil && removal != d.cs.Removal:
		return d.mark(removal)
	case removal != fsm.NoRemoval && d.cs != nil && v.empty(d) && d.cs.failed && !d.cs.connected:
		return commit(fsm.RemoveChunkserver{Chunkserver: d.cs.ID})
	}
	return nil
}

// retirementStep returns the next step of a node's retirement, or what it waits for. The server of a
// running node leaves after the replicas, so that a canceled retirement has changed little.
func (v *View) retirementStep(n *node) (steps []Step, waiting string) {
	holding := slices.IndexFunc(n.drives, func(d *drive) bool { return !v.empty(d) })
	mayLeave := n.server != nil && (holding < 0 || n.Retirement.Dead && !n.responds())
	switch {
	case v.mustYield(n):
		return nil, addressMoving
	case mayLeave && n.attached == 0:
		if err := v.checkServerRemoval(n, n.Retirement.Removal, 0); err != nil {
			return nil, err.Error()
		}
		if next := v.nextLeader(); n.leads() && next != "" {
			return []Step{{Transfer: next}}, "the leadership is moving"
		}
		return []Step{{RemoveServer: n.server.ID, Dead: !n.server.Healthy}}, "its metadata server is leaving"
	case holding >= 0:
		return nil, fmt.Sprintf("drive %s is draining", n.drives[holding].name())
	case n.attached > 0:
		return nil, n.attachments()
	case len(n.drives) > 0:
		return nil, fmt.Sprintf("drive %s is stopping", n.drives[0].name())
	}
	return commit(fsm.FinishRetirement{Name: n.Name, Until: uint64(v.now.Add(revocationLife).UnixMicro())}), ""
}

// Ordered reports whether a node may have orders, which is much cheaper to see than a View.
func Ordered(state *fsm.State, name string) bool {
	n, _ := state.NodeRecord(name)
	r := state.Restart()
	return r.Running() && r.Current == name || slices.ContainsFunc(n.Drives, func(d fsm.Drive) bool { return d.Removal != fsm.NoRemoval })
}

// Orders returns the reply to a node's report.
func (v *View) Orders(name string) (orders inventory.Orders) {
	n := v.node(name)
	if n == nil {
		return orders
	}
	for _, d := range n.drives {
		if d.reported() != nil && d.Removal != fsm.NoRemoval && v.empty(d) {
			orders.Forget = append(orders.Forget, d.Number)
		}
	}
	if v.restarting(n) && v.checkRestart(n) == nil { // another node may have failed since the step
		orders.Restart = v.restart.Process
	}
	return orders
}
