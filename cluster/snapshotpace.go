package cluster

import "time"

// A Raft snapshot writes the whole state. So the number of entries between two snapshots grows with the state, and a
// change costs the disk about the same at any size. But the log is in memory too, which bounds that number.
const (
	// stateBytesPerStep is the size of the state for which Config.SnapshotAfter is meant.
	stateBytesPerStep = 128 << 20
	// maxSnapshotSteps bounds the entries in the log, and with them the replay after a crash.
	maxSnapshotSteps = 16
	// maxBytesSinceSnapshot is the size of the commands at which the interval stops growing.
	maxBytesSinceSnapshot = 128 << 20

	snapshotPacePeriod = 5 * time.Second
)

// snapshotThreshold returns the number of entries after which Raft should take a snapshot.
func snapshotThreshold(base, stateBytes, bytesSinceSnapshot uint64) uint64 {
	if bytesSinceSnapshot >= maxBytesSinceSnapshot {
		return base
	}

	scaled := base * stateBytes / stateBytesPerStep
	return min(max(scaled, base), maxSnapshotSteps*base)
}

// paceSnapshots keeps Raft's threshold current until the member closes.
func (n *Node) paceSnapshots() {
	tick := time.NewTicker(snapshotPacePeriod)
	defer tick.Stop()

	for {
		config := n.raft.ReloadableConfig()
		threshold := snapshotThreshold(n.config.SnapshotAfter, n.state.Size().Pages, n.machine.bytesSinceSnapshot.Load())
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
