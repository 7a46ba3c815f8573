package nodes

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/dustin/go-humanize/english"
	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/hosts"
	"github.com/localsnap/localsnap/internal/quote"
)

// A Step is one action of the leader. Exactly one of Command, RemoveServer and Transfer is set.
type Step struct {
	Command      fsm.Command
	RemoveServer string // ID of a metadata server
	Dead         bool   // that server does not respond
	Transfer     string // ID of the next leader
}

func commit(c fsm.Command) []Step { return []Step{{Command: c}} }

// Start checks a job, and returns the steps that begin it. A refusal is an *fsm.Error.
func (v *View) Start(job inventory.Job) ([]Step, error) {
	if job.Kind == inventory.Erase {
		return nil, v.checkErase(job.Name)
	}
	if job.Kind == inventory.Adopt {
		return nil, v.checkAdopt(job.Name)
	}
	if job.Kind == inventory.MoveJournal {
		return nil, v.checkJournal(job)
	}
	if v.restoring && !job.Cancel {
		return nil, errRestoring
	}
	switch job.Kind {
	case inventory.Remove:
		return v.startRemoval(job)
	case inventory.Restart:
		return v.startRestart(job)
	case inventory.SetAddress:
		return v.startAddress(job)
	}
	n := v.node(job.Name)
	if n == nil && job.Kind == inventory.Retire && !job.Cancel && v.wasRetired(job.Name) {
		return nil, nil
	}
	if n == nil {
		return nil, &fsm.Error{Kind: fsm.NotExist, Detail: fmt.Sprintf("there is no node %.80q: see localsnap node list", job.Name)}
	}
	switch job.Kind {
	case inventory.Retire:
		return v.startRetirement(n, job)
	case inventory.Replace:
		return v.startReplacement(n, job.Successor)
	}
	return v.startMaintenance(n, job)
}

// drive returns the drive that has a name or store, or nil.
func (v *View) drive(name string) (found *drive) {
	store, _ := uuid.Parse(name)
	for _, n := range v.nodes {
		for _, d := range n.drives {
			named := name != "" && (d.name() == name || d.alias() == name) || store != uuid.Nil && d.store() == store
			if named && (found == nil || d.cs != nil) { // a store that has moved is in two records
				found = d
			}
		}
	}
	return found
}

func (v *View) wasRetired(name string) bool {
	return slices.ContainsFunc(v.records, func(n fsm.NodeRecord) bool { return n.Name == name && n.Retired() })
}

// wasRemoved reports whether a name that no drive has may once have been that of a drive.
func (v *View) wasRemoved(name string) bool {
	return slices.ContainsFunc(v.records, func(n fsm.NodeRecord) bool {
		rest, ok := strings.CutPrefix(name, n.Name+":")
		number, _ := strconv.Atoi(rest)
		return ok && number >= 1 && number <= n.Highest
	})
}

// removalOf returns the intent of a job that removes drives.
func removalOf(job inventory.Job) fsm.Removal {
	switch {
	case job.Cancel:
		return fsm.NoRemoval
	case job.AllowDegraded:
		return fsm.DegradingRemoval
	}
	return fsm.SafeRemoval
}

// mark returns the command that sets the intent for a drive.
func (d *drive) mark(removal fsm.Removal) []Step {
	c := fsm.RemoveDrive{Node: d.node.Name, Number: d.Number, Store: d.Store, Removal: removal}
	if d.cs != nil {
		c.Chunkserver = d.cs.ID
	}
	return commit(c)
}

// belongsTo reports whether a drive is on the machine that has a certificate.
func (d *drive) belongsTo(holder string) bool {
	return d.node.Holder == holder && (d.cs == nil || hosts.Of(d.cs.Address) == hosts.Of(d.node.Address))
}

func (v *View) startRemoval(job inventory.Job) ([]Step, error) {
	d, removal := v.drive(job.Name), removalOf(job)
	switch {
	case d == nil && !job.Cancel && v.wasRemoved(job.Name):
		return nil, nil
	case d == nil:
		return nil, &fsm.Error{Kind: fsm.NotExist, Detail: fmt.Sprintf("there is no drive %.80q: see localsnap drive list", job.Name)}
	case job.Caller != "" && !d.belongsTo(job.Caller):
		return nil, &fsm.Error{Kind: fsm.NotOwner, Detail: fmt.Sprintf("node %s can remove only its own drives: use an administrator's certificate", job.Caller)}
	case job.Cancel && d.node.retiring():
		return nil, refuse("the node of drive %s is retiring: run localsnap node retire %s --cancel", d.name(), quote.Argument(d.node.Name))
	case job.Cancel:
		return d.mark(removal), nil
	case d.removal() >= removal:
		return nil, nil
	}
	if err := v.checkPlacement(map[*drive]fsm.Removal{d: removal}, nil)[d]; err != nil {
		return nil, err
	}
	return d.mark(removal), nil
}

func (n *node) retire(removal fsm.Removal, dead bool) []Step {
	return commit(fsm.RetireNode{Node: n.NodeInfo, Chunkservers: n.chunkserverIDs(), Removal: removal, Dead: dead})
}

func (v *View) startRetirement(n *node, job inventory.Job) ([]Step, error) {
	removal := removalOf(job)
	switch r := n.Retirement; {
	case job.Cancel && !n.retiring(), n.Retired() && n.server == nil:
		return nil, nil
	case job.Cancel:
		return n.retire(removal, false), nil
	case n.retiring() && r.Removal >= removal && (r.Dead || !job.Dead):
		return nil, nil
	case job.Dead && n.responds():
		return nil, refuse("node %s is not dead, because it responds: retire it without --dead", n.Name)
	case !job.Dead && !n.up:
		return nil, refuse("node %s does not respond: start it or, if it will not return, run localsnap node retire %s --dead", n.Name, quote.Argument(n.Name))
	case n.attached > 0:
		return nil, refuse("%s", n.attachments())
	}
	err := v.checkDrives(n, removal)
	if err == nil {
		err = v.checkServerRemoval(n, removal, 0)
	}
	if err != nil && job.Dead {
		return nil, refuse("%v; to replace the machine instead, run localsnap node token %s --replace --address HOST", err, quote.Argument(n.Name))
	}
	if err != nil {
		return nil, err
	}
	return n.retire(removal, job.Dead), nil
}

// responds reports whether any role of a node is running.
func (n *node) responds() bool { return n.up || n.server != nil && n.server.Healthy }

func (n *node) attachments() string {
	return fmt.Sprintf("the gateway of %s has %s: disconnect its disks and NBD clients, which localsnap top lists", n.Name, english.Plural(n.attached, "attachment", ""))
}

// checkDrives returns the first obstacle to the removal of all drives of a node.
func (v *View) checkDrives(n *node, removal fsm.Removal) error {
	requested := make(map[*drive]fsm.Removal)
	for _, d := range n.drives {
		requested[d] = removal
	}
	obstacles := v.checkPlacement(requested, n)
	for _, d := range n.drives {
		if err := obstacles[d]; err != nil {
			return err
		}
	}
	return nil
}

// startReplacement retires a dead node whose successor has the given roles. The server is removed at
// once, because the successor's has the same ID.
func (v *View) startReplacement(n *node, roles []string) ([]Step, error) {
	if n.responds() {
		return nil, refuse("node %s is not dead, because it responds: switch it off, or add the new machine under another name and run localsnap node retire %s", n.Name, quote.Argument(n.Name))
	}
	for _, config := range v.copysets {
		for _, m := range config.Members {
			d := v.chunkserver(m.Chunkserver).drive
			if err := v.checkCurrent(config, d); d.node == n && err != nil {
				return nil, err
			}
		}
	}
	if !slices.Contains(roles, "chunkserver") && v.checkDrives(n, fsm.SafeRemoval) != nil {
		return nil, refuse("the other nodes cannot take the replicas of %s: give its successor the role chunkserver", n.Name)
	}
	serves := slices.Contains(roles, "server")
	if err := v.checkServerRemoval(n, fsm.DegradingRemoval, count(serves)); err != nil {
		return nil, err
	}
	if !serves && v.checkServerRemoval(n, fsm.SafeRemoval, 0) != nil {
		return nil, refuse("without %s, the metadata servers would tolerate no failure: give its successor the role server", n.Name)
	}
	var steps []Step
	if n.server != nil {
		steps = append(steps, Step{RemoveServer: n.server.ID, Dead: true})
	}
	return append(steps, n.retire(fsm.SafeRemoval, true)...), nil
}

func (v *View) startMaintenance(n *node, job inventory.Job) ([]Step, error) {
	c := fsm.MaintainNode{Node: n.NodeInfo, Chunkservers: n.chunkserverIDs()}
	if job.Cancel {
		return commit(c), nil
	}
	// A node that is down already cannot cause a pause.
	if err := v.checkDowntime(n); err != nil && !job.AllowPause && n.responds() {
		return nil, err
	}
	c.Until = v.clock + uint64(job.Duration.Microseconds())
	return commit(c), nil
}
