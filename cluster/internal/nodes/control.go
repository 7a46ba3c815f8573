package nodes

import (
	"time"

	"github.com/localsnap/localsnap/chunkserver/inventory"
)

// Nodes report to the leader's API port, but their drives and gateways use its control port. If only the latter is
// blocked, the leader keeps its quorum, and yet no other machine can use a volume. The reports reveal that.

// controlGrace is how long the roles of a node may take to connect, after the start of the node or of the term.
const controlGrace = 3 * time.Second

// controlState says whether a node's roles reach the leader.
type controlState struct {
	process string    // identifies the node's process
	first   time.Time // when that process has sent its first report in this term
	last    time.Time // when it has sent its latest report
	heard   bool      // a drive or the gateway had a current session then
}

// NoteControl records with a node's report whether the leader hears one of its drives, or its gateway.
func (t *Tracker) NoteControl(now time.Time, r inventory.Report, heard bool) {
	if t.control == nil {
		t.control = make(map[string]controlState)
	}

	c := t.control[r.Name]
	if c.process != r.Process || now.Sub(c.last) > Silence {
		c = controlState{process: r.Process, first: now}
	}
	c.last, c.heard = now, heard
	t.control[r.Name] = c
}

// ControlIsBlocked reports whether the leader hears the roles of no other node, although some other nodes report.
// leader is the ID of the leader's server.
func (t *Tracker) ControlIsBlocked(now time.Time, leader string) bool {
	blocked := false
	for name, c := range t.control {
		isOwn, isDown := t.reports[name].Server == leader, now.Sub(c.last) > Silence
		if isOwn || isDown {
			continue
		}

		mayBeConnecting := c.last.Sub(c.first) < controlGrace
		if c.heard || mayBeConnecting {
			return false
		}
		blocked = true
	}
	return blocked
}
