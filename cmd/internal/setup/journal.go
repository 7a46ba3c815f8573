package setup

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/chunkserver/store"
	"github.com/localsnap/localsnap/cmd/internal/node/blockdev"
	"github.com/localsnap/localsnap/cmd/internal/node/drives"
	"github.com/localsnap/localsnap/cmd/internal/node/drivesetup"
	"github.com/localsnap/localsnap/cmd/internal/node/journaldev"
	"github.com/localsnap/localsnap/internal/bytesize"
	"github.com/localsnap/localsnap/internal/sleep"
)

// JournalRequest is what the forms of localsnap drive journal share.
type JournalRequest struct {
	Drives  []string // names; none means all drives of the node to which the command applies
	Confirm bool     // the operator accepts a risk of losing acknowledged writes
}

// changeJournals calls change with the machine's lock, and with the drives that a request names, or else all drives.
func (m Machine) changeJournals(ctx context.Context, r JournalRequest, change func(*localNode, []drives.Running) error) error {
	n, err := m.connect(ctx)
	if err != nil {
		return err
	}
	if !n.status.JournalDevices {
		return errors.New("this machine's node runs a version without journal devices: upgrade each machine, and run localsnap cluster restart")
	}
	unlock, err := n.mounts.Lock()
	if err != nil {
		return err
	}
	defer unlock()
	if err := n.refresh(ctx); err != nil { // no other command can change the drives from now on
		return err
	}
	selected := slices.Clone(n.status.Running)
	for _, name := range r.Drives {
		if !slices.ContainsFunc(selected, func(d drives.Running) bool { return n.name(d) == name }) {
			return fmt.Errorf("this node, %s, has no drive %s: see localsnap drive list, and run the command on the drive's machine", n.status.Node, name)
		}
	}
	if len(r.Drives) > 0 {
		selected = slices.DeleteFunc(selected, func(d drives.Running) bool { return !slices.Contains(r.Drives, n.name(d)) })
	}
	slices.SortFunc(selected, func(a, b drives.Running) int { return a.Number - b.Number })
	if err := change(n, selected); err != nil {
		return err
	}
	n.awaitListing(ctx)
	return nil
}

// reportLag is how long the leader may take to learn of a change through the node's reports.
const reportLag = 3 * time.Second

// awaitListing waits briefly until the leader lists the journal devices as the node has them, so that drive list shows the
// result of the command.
func (n *localNode) awaitListing(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, reportLag)
	defer cancel()
	outdated := func(node string, listed client.Drive) bool {
		local := n.status.At(listed.Dir).Journal
		switch {
		case node != n.status.Node:
			return false
		case local == nil || listed.Journal == nil:
			return local != nil || listed.Journal != nil
		}
		return local.Dir != listed.Journal.Dir || string(local.State) != string(listed.Journal.State)
	}
	_ = sleep.Until(ctx, drivePoll, func() (bool, error) { // the journals are in place whatever the result
		if err := n.refresh(ctx); err != nil {
			return false, err
		}
		reply, err := n.Leader.Nodes(ctx)
		return FindDrive(reply, outdated) == nil, err
	})
}

// refresh updates n.status.
func (n *localNode) refresh(ctx context.Context) error {
	status, err := n.admin.Status(ctx)
	if err == nil {
		n.status = status
	}
	return err
}

func (n *localNode) name(d drives.Running) string { return n.status.Name(d.Number) }

// names returns "drive m1:1" or "drives m1:1 and m1:2".
func (n *localNode) names(list []drives.Running) string {
	var names []string
	for _, d := range list {
		names = append(names, n.name(d))
	}
	return english.PluralWord(len(names), "drive", "") + " " + english.WordSeries(names, "and")
}

// skip reports why a command leaves out a drive. That is an error if the operator has named the drive.
func (n *localNode) skip(r JournalRequest, d drives.Running, reason string) error {
	if len(r.Drives) > 0 {
		return fmt.Errorf("drive %s %s", n.name(d), reason)
	}
	n.note("skipping drive %s, which %s", n.name(d), reason)
	return nil
}

func notRunning(d drives.Running) string {
	return fmt.Sprintf("is not running (%s): see localsnap doctor", d.State)
}

// assigned reports whether a drive has a given journal device, whatever its state.
func assigned(d drives.Running, device journaldev.Device) bool {
	return d.Journal != nil && device != "" && d.Journal.Dir == string(device)
}

// UseJournalDevice makes a device or directory a journal device of the running node, and moves journals to it.
func (m Machine) UseJournalDevice(ctx context.Context, path string, r JournalRequest) error {
	return m.changeJournals(ctx, r, func(n *localNode, selected []drives.Running) error {
		plan, err := n.planJournalDevice(ctx, path)
		if err != nil {
			return err
		}
		device := plan.Device()
		var present, others []drives.Running
		for _, d := range selected {
			if assigned(d, device) {
				present = append(present, d)
			} else {
				others = append(others, d)
			}
		}
		if err := n.resumeJournals(ctx, plan, r, present); err != nil {
			return err
		}
		movers, err := n.chooseJournals(ctx, plan, r, others)
		if err != nil {
			return err
		}
		if len(movers) == 0 && len(present) == 0 {
			return fmt.Errorf("%s was not changed, because no drive can move its journal there", plan.Contents().Path())
		}
		if err := n.moveJournals(ctx, plan, movers); err != nil {
			return err
		}
		n.tidyJournalDevices(ctx, true)
		return nil
	})
}

// planJournalDevice plans the use of a device or directory. If that is a journal device already, it mounts it first,
// because drives may be waiting for their journals, and frees the space of obsolete journals.
func (n *localNode) planJournalDevice(ctx context.Context, path string) (drivesetup.JournalPlan, error) {
	request := drivesetup.Request{Path: path, Wipe: n.Wipe, Table: n.status.Table}
	plan, err := n.mounts.PlanJournal(ctx, request)
	if err != nil {
		return plan, err
	}
	if action := plan.Contents().Action; action == drivesetup.Adopt || action == drivesetup.Keep {
		if _, err := plan.Apply(ctx, n.Out); err != nil {
			return plan, err
		}
		if plan, err = n.mounts.PlanJournal(ctx, request); err != nil {
			return plan, err
		}
	}
	if device := plan.Device(); device != "" {
		n.eraseObsoleteJournals(ctx, device)
	}
	return plan, nil
}

// resumeJournals waits until the drives that have a journal device already run with it.
func (n *localNode) resumeJournals(ctx context.Context, plan drivesetup.JournalPlan, r JournalRequest, present []drives.Running) error {
	for _, d := range present {
		broken := d.State == inventory.Missing || d.State == inventory.Failed
		if broken && d.Journal.State == inventory.JournalOK { // the fault is the drive's own
			if err := n.skip(r, d, notRunning(d)); err != nil {
				return err
			}
			continue
		}
		if err := n.awaitStart(ctx, d); err != nil {
			return err
		}
		if _, err := n.admin.MoveJournal(ctx, d.Store, string(plan.Device())); err != nil {
			return fmt.Errorf("drive %s cannot use its journal device: %w", n.name(d), err)
		}
		if err := n.say("drive %s has its journal on %s", n.name(d), plan.Contents().Path()); err != nil {
			return err
		}
	}
	return nil
}

// awaitStart waits until a drive serves.
func (n *localNode) awaitStart(ctx context.Context, d drives.Running) error {
	limited, cancel := context.WithTimeout(ctx, n.Timeout)
	defer cancel()
	err := sleep.Until(limited, drivePoll, func() (bool, error) {
		err := n.refresh(limited)
		return n.status.At(d.Dir).State == inventory.Serving, err
	})
	if err != nil && limited.Err() != nil && ctx.Err() == nil {
		return fmt.Errorf("drive %s has not started within %v, and the node keeps trying: %s", n.name(d), n.Timeout, n.status.At(d.Dir).Error)
	}
	return err
}

// A journal device is clearly faster if it divides the time of a commit by minSpeedup, and saves at least minSaving.
// A smaller saving would be lost in the network's round trips.
const (
	minSpeedup = 2
	minSaving  = 200 * time.Microsecond
)

func clearlyFaster(device, drive time.Duration) bool {
	return minSpeedup*device <= drive && drive-device >= minSaving
}

// measureLimit bounds the measurement of one device, which may hang.
const measureLimit = 30 * time.Second

func measureDir(ctx context.Context, dir string) (time.Duration, error) {
	ctx, cancel := context.WithTimeout(ctx, measureLimit)
	defer cancel()
	return blockdev.CommitLatency(ctx, dir)
}

func milliseconds(d time.Duration) string { return fmt.Sprintf("%.2f ms", d.Seconds()*1e3) }

// chooseJournals returns the drives whose journals can move to a device, and gain from it. It changes nothing.
func (n *localNode) chooseJournals(ctx context.Context, plan drivesetup.JournalPlan, r JournalRequest, selected []drives.Running) ([]drives.Running, error) {
	var running []drives.Running
	for _, d := range selected {
		if d.Joined {
			running = append(running, d)
		} else if err := n.skip(r, d, notRunning(d)); err != nil {
			return nil, err
		}
	}
	if len(running) == 0 {
		return nil, nil
	}
	limited, cancel := context.WithTimeout(ctx, measureLimit)
	defer cancel()
	fast, err := plan.CommitLatency(limited)
	if err != nil {
		return nil, err
	}
	path := plan.Contents().Path()
	var chosen []drives.Running
	var gains []string
	for _, d := range running {
		slow, err := measureDir(ctx, d.Dir)
		if err != nil {
			return nil, err
		}
		if !clearlyFaster(fast, slow) {
			reason := fmt.Sprintf("commits a write in %s; %s takes %s, and so is not clearly faster", milliseconds(slow), path, milliseconds(fast))
			if err := n.skip(r, d, reason); err != nil {
				return nil, err
			}
			continue
		}
		if err := n.checkJournal(ctx, d, r.Confirm); err != nil {
			return nil, err
		}
		chosen = append(chosen, d)
		gains = append(gains, fmt.Sprintf("drive %s commits a write in %s, and %s in %s", n.name(d), milliseconds(slow), path, milliseconds(fast)))
	}
	if err := n.checkJournalSpace(plan, chosen); err != nil {
		return nil, err
	}
	for _, gain := range gains {
		if err := n.say("%s", gain); err != nil {
			return nil, err
		}
	}
	return chosen, nil
}

// checkJournal asks the leader whether a drive may have a journal device.
func (n *localNode) checkJournal(ctx context.Context, d drives.Running, confirm bool) error {
	err := n.Leader.CheckJournal(ctx, client.CheckJournalRequest{Store: d.Store, Confirm: confirm})
	if client.Refused(err, client.InvalidStatus) {
		return fmt.Errorf("%w; to accept that for drive %s, run localsnap drive journal with --confirm", err, n.name(d))
	}
	return err
}

func (n *localNode) checkJournalSpace(plan drivesetup.JournalPlan, movers []drives.Running) error {
	available, err := plan.Available()
	if err != nil {
		return err
	}
	if plan.Device() != "" { // those of unknown stores that --wipe erases
		available += int64(len(plan.Contents().Stores)) * store.JournalBytes
	}
	if needed := int64(len(movers)) * store.JournalBytes; available < needed {
		return fmt.Errorf("%s is too small: it has %s for journals, and those of %s take %s; name a larger device, or fewer drives",
			plan.Contents().Path(), bytesize.About(uint64(available)), n.names(movers), bytesize.About(uint64(needed)))
	}
	return nil
}

// moveJournals prepares a journal device, and moves the journals of some drives there, one at a time.
func (n *localNode) moveJournals(ctx context.Context, plan drivesetup.JournalPlan, movers []drives.Running) error {
	if err := n.approve(ctx, plan.Contents()); err != nil {
		return err
	}
	device, err := plan.Apply(ctx, n.Out)
	if err != nil || len(movers) == 0 {
		return err
	}
	path := plan.Contents().Path()
	for _, d := range movers {
		if err := n.moveJournal(ctx, d, device, path); err != nil {
			return err
		}
	}
	n.note("a write waits for its slowest replica, so the other nodes need journal devices too")
	n.note("if %s fails, its drives stop together, and must get their latest writes from other replicas", path)
	n.note("every write to these drives wears %s", path)
	return nil
}

// moveJournal moves the journal of a drive to a device. where names the device for the operator.
func (n *localNode) moveJournal(ctx context.Context, d drives.Running, device journaldev.Device, where string) error {
	if _, err := n.admin.MoveJournal(ctx, d.Store, string(device)); err != nil {
		return fmt.Errorf("cannot move the journal of drive %s to %s: %w; the command can be repeated", n.name(d), where, err)
	}
	return n.say("moved the journal of drive %s to %s", n.name(d), where)
}

// RemoveJournalDevice moves journals back to their drives, and releases the journal devices that are then unused.
func (m Machine) RemoveJournalDevice(ctx context.Context, r JournalRequest) error {
	return m.changeJournals(ctx, r, func(n *localNode, selected []drives.Running) error {
		var stopped []error
		for _, d := range selected {
			switch {
			case d.State == inventory.Serving: // also without a journal device, because an interrupted command may still be moving it
				if _, err := n.admin.MoveJournal(ctx, d.Store, ""); err != nil {
					return fmt.Errorf("cannot move the journal of drive %s back: %w; the command can be repeated", n.name(d), err)
				}
				if err := n.say("drive %s holds its own journal", n.name(d)); err != nil {
					return err
				}
			case d.Journal != nil:
				stopped = append(stopped, fmt.Errorf("the journal of drive %s was not moved, because the drive %s", n.name(d), notRunning(d)))
			}
		}
		n.tidyJournalDevices(ctx, true)
		return errors.Join(stopped...)
	})
}

// ConfirmLostJournals starts drives whose journals are permanently lost, from their last checkpoints. It erases nothing.
func (m Machine) ConfirmLostJournals(ctx context.Context, r JournalRequest) error {
	return m.changeJournals(ctx, r, func(n *localNode, selected []drives.Running) error {
		lost, err := n.findLostJournals(ctx, r, selected)
		if err != nil {
			return err
		}
		for _, d := range lost {
			if _, err := n.admin.LoseJournal(ctx, d.Store); err != nil {
				return fmt.Errorf("the journal of drive %s was not given up: %w", n.name(d), err)
			}
		}
		for _, d := range lost {
			if err := n.awaitStart(ctx, d); err != nil {
				return err
			}
			if err := n.say("drive %s has started from its last checkpoint, and holds its own journal", n.name(d)); err != nil {
				return err
			}
		}
		n.tidyJournalDevices(ctx, false)
		return n.say("localsnap doctor shows the progress of the resync")
	})
}

// findLostJournals returns the drives that wait for their journals. It fails if there are none.
func (n *localNode) findLostJournals(ctx context.Context, r JournalRequest, selected []drives.Running) (lost []drives.Running, err error) {
	for _, d := range selected {
		state := inventory.JournalOK
		if d.Journal != nil {
			state = d.Journal.State
		}
		switch {
		case state == inventory.JournalStalled && d.State == inventory.Serving:
			return nil, fmt.Errorf("the journal device of drive %s hangs, and the drive cannot stop: remove the device, reboot, and repeat the command", n.name(d))
		case state != inventory.JournalOK && state != inventory.JournalUnused:
			lost = append(lost, d)
		case len(r.Drives) > 0:
			return nil, fmt.Errorf("drive %s does not wait for a journal: see localsnap drive list", n.name(d))
		}
	}
	if len(lost) == 0 {
		return nil, errors.New("no drive of this node waits for a journal: see localsnap drive list")
	}
	if r.Confirm {
		return lost, nil
	}
	for _, d := range lost {
		if err := n.Leader.CheckErase(ctx, d.Store); client.Refused(err, client.InvalidStatus) {
			return nil, fmt.Errorf("the journal of drive %s may have the only copy of acknowledged writes, because some of its data has no other in-sync replica running: "+
				"connect the device, or start the other drives; to give those writes up, repeat with --confirm", n.name(d))
		} else if err != nil {
			return nil, err
		}
	}
	return lost, nil
}
