package fleet

import (
	"fmt"
	"iter"
	"slices"
	"strings"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// This file lists the small cases of TestSmallCases. A case has one copyset, four drives and a few faults.

const drives = 4

var allDrives = [drives]chunk.ChunkserverID{1, 2, 3, 4}

// A smallCase is a copyset at the moment at which the leader learns of some faults.
type smallCase struct {
	config chunk.Copyset
	pool   int // the replica count that the pool asks for
	faults []fault
}

// A fault is a condition of a drive, or of a pair of drives.
type fault struct {
	condition
	drive, other chunk.ChunkserverID // other is 0 for a condition of one drive
}

// A condition is something that can be wrong with a drive. A set of conditions is the sum of their bits.
type condition uint32

const (
	isRestarted condition = 1 << iota
	isOldCopy
	lostJournal
	isSilent
	justFailed
	isDown
	isAway

	isFull
	isInMargin
	needsMargin
	isCramped
	hasNoRoom

	isStalled
	isHung
	isSlow
	isInBackoff

	isSuspect
	isDiverged
	isSynced
	isUnreadable

	isDraining
	isInMaintenance
	isIsolated

	isCut
	isSevered
	sharesMachine

	sharesJournal // only among the faults of journalFaults
)

// descriptions completes a sentence that begins with "drive 1", or with "drives 1 and 2".
var descriptions = map[condition]string{
	isRestarted:     "has restarted",
	isOldCopy:       "has restarted on an older copy of its directory",
	lostJournal:     "has restarted without its journal, and its scrub does not end",
	isSilent:        "has missed its last heartbeats",
	justFailed:      "has just failed",
	isDown:          "has been down for 15 seconds",
	isAway:          "has been down for so long that it is due to be replaced",
	isFull:          "is full",
	isInMargin:      "is in its margin",
	needsMargin:     "has the space for a resync only if it uses its margin",
	isCramped:       "has the space for a resync only if it keeps no headroom",
	hasNoRoom:       "has no space for a resync",
	isStalled:       "has kept a write waiting for 3 seconds",
	isHung:          "hangs",
	isSlow:          "is much slower than the others",
	isInBackoff:     "is in backoff, because it lagged a minute ago",
	isSuspect:       "has lost acknowledged writes, which the primary has just reported",
	isDiverged:      "cannot catch up without a resync",
	isSynced:        "has completed its resync, which the primary has just reported",
	isUnreadable:    "cannot read a block",
	isDraining:      "is draining",
	isInMaintenance: "is in maintenance",
	isIsolated:      "is unreachable at its main address",
	isCut:           "have not reached each other for 15 seconds",
	isSevered:       "have not reached each other for so long that one is due to be replaced",
	sharesMachine:   "are on the same machine",
	sharesJournal:   "have the same journal device",
}

const (
	// stopped are the conditions of a process that does not run.
	stopped = isSilent | justFailed | isDown | isAway
	// ofSpace are the conditions of a drive that is short of space.
	ofSpace = isFull | isInMargin | needsMargin | isCramped | hasNoRoom
	// ofPairs are the conditions of two drives.
	ofPairs = isCut | isSevered | sharesMachine
	// ofRunning are the conditions that have no effect while the process is stopped.
	ofRunning = ofSpace | isStalled | isHung | isSlow | isInBackoff | isDiverged | isIsolated | isCut | isSevered
	// awaited are the conditions during which the leader may wait. A timer turns each into another condition,
	// which has its own cases.
	awaited = isSilent | justFailed | isStalled
)

// exclusive are the sets of conditions of which a drive, or a pair, has at most one.
var exclusive = []condition{
	isRestarted | isOldCopy | lostJournal | stopped,
	ofSpace,
	isStalled | isHung | isSlow | isInBackoff,
	isOldCopy | lostJournal | isSuspect | isDiverged | isSynced,
	isCut | isSevered,
}

// shapes returns every valid configuration on four drives. The primary is drive 1. The other members follow
// in the order of their states, because the faults are applied to the drives in every order.
func shapes() (all []chunk.Copyset) {
	states := []chunk.Member{
		{State: chunk.InSync}, {State: chunk.Syncing, Current: true}, {State: chunk.Out, Current: true}, {State: chunk.Syncing}, {State: chunk.Out},
	}
	var extend func(config chunk.Copyset, states []chunk.Member)
	extend = func(config chunk.Copyset, states []chunk.Member) {
		if config.HasCurrent() && countInSync(config) >= config.WriteMinimum() {
			return // a copyset that accepts writes has no current members
		}
		all = append(all, config)
		if len(config.Members) == drives {
			return
		}
		for i, m := range states {
			m.Chunkserver, m.Incarnation = allDrives[len(config.Members)], firstProcess
			longer := config
			longer.Members = append(slices.Clone(config.Members), m)
			extend(longer, states[i:])
		}
	}
	for replicas := 1; replicas <= 3; replicas++ {
		config := testConfig("i")
		config.SetReplicaCount(replicas)
		extend(config, states)
	}
	return all
}

// faultSets yields every combination of at most n faults that can occur together.
func faultSets(n int) iter.Seq[[]fault] {
	return func(yield func([]fault) bool) {
		var extend func(set, others []fault) bool
		extend = func(set, others []fault) bool {
			if !yield(set) {
				return false
			}
			for i, f := range others {
				if len(set) < n && !slices.ContainsFunc(set, f.excludes) && !extend(append(slices.Clip(set), f), others[i+1:]) {
					return false
				}
			}
			return true
		}
		extend(nil, singleFaults())
	}
}

// journalFaults yields the faults of a journal device that two drives share: it stalls, hangs, is slow, is lost, or is
// full and stops their stores. That counts as two of at most n faults.
func journalFaults(n int) iter.Seq[[]fault] {
	return func(yield func([]fault) bool) {
		for _, pair := range singleFaults() {
			if n < 2 || pair.condition != sharesMachine {
				continue
			}
			for _, c := range []condition{isStalled, isHung, isSlow, lostJournal, isDown} {
				device := []fault{pair, {sharesJournal, pair.drive, pair.other}, {c, pair.drive, 0}, {c, pair.other, 0}}
				for others := range faultSets(n - 2) {
					clashes := func(f fault) bool { return slices.Contains(device, f) || slices.ContainsFunc(device, f.excludes) }
					if !slices.ContainsFunc(others, clashes) && !yield(slices.Concat(device, others)) {
						return
					}
				}
			}
		}
	}
}

// singleFaults returns each condition on each drive or pair.
func singleFaults() (all []fault) {
	for c := condition(1); c < sharesJournal; c <<= 1 {
		for i, drive := range allDrives {
			if c&ofPairs == 0 {
				all = append(all, fault{c, drive, 0})
				continue
			}
			for _, other := range allDrives[i+1:] {
				all = append(all, fault{c, drive, other})
			}
		}
	}
	return all
}

// excludes reports whether two faults contradict each other, or one hides the other.
func (f fault) excludes(g fault) bool {
	hides := func(a, b fault) bool {
		return a.condition&stopped != 0 && b.condition&ofRunning != 0 && (a.drive == b.drive || a.drive == b.other)
	}
	inOneSet := slices.ContainsFunc(exclusive, func(set condition) bool { return set&f.condition != 0 && set&g.condition != 0 })
	return hides(f, g) || hides(g, f) || inOneSet && f.drive == g.drive && f.other == g.other
}

// has reports whether any fault of a case is one of some conditions.
func (c smallCase) has(some condition) bool {
	return slices.ContainsFunc(c.faults, func(f fault) bool { return f.condition&some != 0 })
}

// possible reports whether all faults of a case can apply to its members.
func (c smallCase) possible() bool {
	return !slices.ContainsFunc(c.faults, func(f fault) bool { return !c.admits(f) })
}

func (c smallCase) admits(f fault) bool {
	m := c.config.Member(f.drive)
	switch f.condition {
	case isRestarted, isUnreadable, lostJournal:
		return m != nil
	case isOldCopy, isDiverged:
		return m != nil && isComplete(*m)
	case isSynced:
		return m != nil && m.State == chunk.Syncing
	case isSuspect: // the primary notices a suspect by comparing it with a sound member
		compared := func(m chunk.Member) bool { return isComplete(m) && m.State != chunk.Out }
		return m != nil && compared(*m) && slices.ContainsFunc(c.config.Members, func(o chunk.Member) bool {
			return compared(o) && !slices.Contains(c.faults, fault{isSuspect, o.Chunkserver, 0})
		})
	}
	return true
}

// String describes a case in a few sentences.
func (c smallCase) String() string {
	lines := []string{fmt.Sprintf("The pool's replica count is %d. The copyset begins with %s.", c.pool, describeConfig(c.config))}
	for _, f := range c.faults {
		if f.other == 0 {
			lines = append(lines, fmt.Sprintf("Drive %d %s.", f.drive, descriptions[f.condition]))
		} else {
			lines = append(lines, fmt.Sprintf("Drives %d and %d %s.", f.drive, f.other, descriptions[f.condition]))
		}
	}
	return strings.Join(lines, "\n")
}

// describeConfig returns a text such as "replica count 3: 1 primary, 2 syncing, 3 out but current".
func describeConfig(config chunk.Copyset) string {
	var members []string
	for _, m := range config.Members {
		role := m.State.String()
		switch {
		case m.Chunkserver == config.Primary:
			role = "primary"
		case m.Current:
			role += " but current"
		}
		members = append(members, fmt.Sprint(m.Chunkserver, " ", role))
	}
	return fmt.Sprintf("replica count %d: %s", config.ReplicaCount(), strings.Join(members, ", "))
}
