package nodes

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/dustin/go-humanize/english"
	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/quote"
)

// Status describes the nodes, their drives and their jobs.
func (v *View) Status() inventory.Status {
	status := inventory.Status{Address: v.addressStatus()}
	obstacles := v.checkPlacement(nil, nil)
	for _, n := range v.nodes {
		s := inventory.NodeStatus{
			Name: n.Name, Address: n.Address, Version: n.Version, Holder: n.Holder, State: v.nodeState(n), Up: n.up || n.undecided(), Reports: n.Reports,
			Manager: n.Manager, Gateway: n.Gateway, Metrics: n.Metrics, ClockOffset: n.clockOffset,
		}
		s.Retirable = s.State == "down" && v.accepts(inventory.Job{Kind: inventory.Retire, Name: n.Name, Dead: true})
		if n.report != nil {
			s.Outdated, s.Network, s.SystemDisks = n.report.Outdated, n.report.Network, n.report.SystemDisks
			s.LostAddress = n.report.LostAddress
		}
		if n.unreported() {
			s.Unreported = n.silent
		}
		if n.unreported() && n.notice != nil {
			s.Fault, s.RejectsCertificates = n.notice.Fault, n.notice.Rejects
		}
		if n.report != nil && n.up {
			s.Unused = n.report.Unused
			s.ServerDamage = n.report.ServerDamage
		}
		if n.server != nil {
			s.Server = n.server.ID
		}
		if v.inMaintenance(n) {
			s.Maintenance, s.Waiting = time.Duration(n.Maintenance-v.clock)*time.Microsecond, v.maintenanceWaits(n)
		}
		if n.retiring() {
			_, s.Waiting = v.retirementStep(n)
		}
		for _, d := range n.drives {
			s.Drives = append(s.Drives, v.driveStatus(d, obstacles[d]))
		}
		status.Nodes = append(status.Nodes, s)
	}
	if r := v.restart; r.Step > 0 {
		status.Restart = &inventory.RestartStatus{Done: r.Done, Pending: r.Pending, Failure: r.Failure}
		_, status.Restart.Waiting = v.restartStep()
	}
	return status
}

func (v *View) nodeState(n *node) string {
	switch {
	case n.retiring():
		return "retiring"
	case n.Retired() && n.server == nil:
		return "retired"
	case v.restarting(n):
		return "restarting"
	case v.inMaintenance(n):
		return "maintenance"
	case n.up, n.undecided(), n.unreported():
		return "up"
	}
	return "down"
}

func (v *View) driveStatus(d *drive, obstacle error) inventory.DriveStatus {
	s := inventory.DriveStatus{Name: d.name(), Drive: inventory.Drive{
		Number: d.Number, Address: d.Address, Dir: d.Dir, Class: d.Class, System: d.System, State: d.state(), Error: d.Error,
		Hardware: inventory.Hardware{Device: d.Device, Model: d.Model, Serial: d.Serial},
	}}
	if s.State == inventory.Starting {
		s.Replayed = d.reported().Replayed
	}
	if reported := d.reported(); reported != nil {
		s.Health, s.Journal = reported.Health, reported.Journal
		s.BlockSize = reported.BlockSize
	}
	if d.store() != uuid.Nil {
		s.Store = d.store().String()
	}
	if cs := d.cs; cs != nil {
		s.Address, s.Class, s.Medium = cs.Address, cs.Class, cs.medium
		s.Chunkserver, s.Used, s.Free, s.Replicas = uint64(cs.ID), cs.used, cs.free, cs.replicas
		if s.State == "ok" && cs.full {
			s.State = "full"
		}
	}
	if d.removal() != fsm.NoRemoval {
		s.State, s.Waiting = "removing", cmp.Or(reason(obstacle), v.removalWaits(d))
	}
	broken := s.State == inventory.Missing || s.State == inventory.Failed
	s.Removable = broken && v.accepts(inventory.Job{Kind: inventory.Remove, Name: s.Name})
	return s
}

func (v *View) accepts(job inventory.Job) bool {
	_, err := v.Start(job)
	return err == nil
}

// state returns the state of a drive, apart from its removal.
func (d *drive) state() inventory.State {
	reported := d.reported()
	switch {
	case d.cs != nil && d.cs.present:
		return "ok"
	case reported != nil && (reported.State == inventory.Missing || reported.State == inventory.Failed):
		return reported.State
	case reported != nil && (reported.State == inventory.Starting || d.cs == nil):
		return inventory.Starting
	case d.cs != nil && !d.cs.failed:
		return "ok"
	}
	return "down"
}

// removalWaits returns what the operator must do for a removal to finish, if anything.
func (v *View) removalWaits(d *drive) string {
	switch {
	case v.restoring:
		return errRestoring.Error()
	case d.cs != nil && d.cs.kept:
		return fmt.Sprintf("it may have the last copy of unreadable data: localsnap drive remove %s names the volumes", quote.Argument(d.name()))
	case v.empty(d) && d.cs != nil && d.cs.connected && (!d.recorded || d.node.report == nil):
		return fmt.Sprintf("it is empty: stop and disable the chunkserver at %s", d.cs.Address)
	}
	return ""
}

// maintenanceWaits returns what has yet to move away from a node, if anything can.
func (v *View) maintenanceWaits(n *node) string {
	if v.mustYield(n) {
		return addressMoving
	}
	if n.leads() && v.nextLeader() != "" {
		return "the leadership is moving"
	}
	moving := 0
	for _, config := range v.copysets {
		other := func(m chunk.Member) bool {
			return v.current(config, m) && !v.inMaintenance(v.chunkserver(m.Chunkserver).drive.node)
		}
		primary := v.chunkserver(config.Primary)
		moving += count(primary.drive.node == n && primary.present && primary.Maintenance > v.clock && slices.ContainsFunc(config.Members, other))
	}
	if moving > 0 {
		return english.Plural(moving, "primary is", "primaries are") + " moving"
	}
	return ""
}
