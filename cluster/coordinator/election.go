package coordinator

import (
	"context"
	"fmt"
	"time"

	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/timebudget"
)

// election records among the events how a term has begun. Only its duty uses it.
type election struct {
	node     *cluster.Node
	note     fsm.Event
	founding bool // the term has created the cluster, which needs no note
	recorded bool
}

// newElection describes the term that begins now.
func newElection(node *cluster.Node, founding bool) *election {
	return &election{node: node, note: electionNote(node.Self().ID, node.Succession()), founding: founding}
}

// electionNote returns the note about a new leader. Its What names no server, so that the log merges the notes of a
// flapping leader. An outage has a What of its own, because a merged note keeps only its last Why.
func electionNote(leader string, s cluster.Succession) fsm.Event {
	note := fsm.Event{Key: "election", Severity: fsm.Note, What: "a leader was elected", Time: now()}
	if s.Previous == "" { // the first fsm.Tick reports the outage
		note.Why = fmt.Sprintf("Server %s leads now. It has known no other leader since it started.", leader)
		return note
	}

	note.Why = fmt.Sprintf("Server %s leads now, after %v without a leader. The last one was %s.", leader, s.Leaderless.Round(100*time.Millisecond), s.Previous)
	switch {
	case s.Transferred:
		note.What = "the leadership was transferred"
		note.Why = fmt.Sprintf("Server %s has handed over to %s.", s.Previous, leader)
	case s.Leaderless >= timebudget.Request: // requests may have failed
		note.What = "the cluster had no leader"
	}
	return note
}

// record records the note once. A retry has the same Time, so the log does not count it.
func (e *election) record(ctx context.Context) error {
	if e.recorded {
		return errNotDue
	}

	if !e.founding {
		if _, err := e.node.Apply(ctx, fsm.RecordEvents{Events: []fsm.Event{e.note}}); err != nil {
			return fmt.Errorf("record the election among the events: %w", err)
		}
	}
	e.recorded = true
	return nil
}
