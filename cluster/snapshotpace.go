package cluster

import (
	"time"

	"github.com/localsnap/localsnap/fsm"
)

// A Raft snapshot writes the whole state. So the number of entries between two snapshots grows with the state, and a
// change costs the disk about the same at any size. But the log is in memory too, which bounds that number.
const (
	// stateBytesPerStep is the size of the state for which Config.SnapshotAfter is meant.
	stateBytesPerStep = 128 << 20
	// maxSnapshotSteps bounds the entries in the log, and with them the replay after a crash.
	maxSnapshotSteps = 16
	// maxBytesSinceSnapshot is the size of the commands at which the interval stops growing.
	maxBytesSinceSnapshot = 128 << 20

	// catchUpFactor stretches the interval while a member catches up.
	catchUpFactor = 8

	snapshotPacePeriod = 5 * time.Second
)

// snapshotThreshold returns the number of entries after which Raft should take a snapshot. lag is the number of entries
// that the slowest running member lacks.
//
// A snapshot leaves only the last base entries in the log. A member that lacks more must then install that snapshot.
// With a large state, that can take longer than the interval between two snapshots of a busy leader, so the member
// would install one after the other. The leader therefore waits longer for such a member, in proportion to all that
// the member must load and derive.
func snapshotThreshold(base uint64, size fsm.StateSize, bytesSinceSnapshot, lag uint64) uint64 {
	scaled := func(stateBytes uint64) uint64 {
		return min(max(base*stateBytes/stateBytesPerStep, base), maxSnapshotSteps*base)
	}

	switch {
	case bytesSinceSnapshot >= maxBytesSinceSnapshot:
		return base
	case lag > base:
		return catchUpFactor * scaled(size.Memory())
	}
	return scaled(size.Pages)
}

// paceSnapshots keeps Raft's threshold current until the member closes.
func (n *Node) paceSnapshots() {
	tick := time.NewTicker(snapshotPacePeriod)
	defer tick.Stop()

	for {
		config := n.raft.ReloadableConfig()
		lag := n.guards.LargestLag(snapshotPacePeriod)
		threshold := snapshotThreshold(n.config.SnapshotAfter, n.state.Size(), n.machine.bytesSinceSnapshot.Load(), lag)
		if threshold != config.SnapshotThreshold {
			config.SnapshotThreshold = threshold
			_ = n.raft.ReloadConfig(config) // it fails only for invalid timeouts, and those are unchanged
		}

		select {
		case <-tick.C:
		case <-n.stopped:
			return
		}
	}
}
