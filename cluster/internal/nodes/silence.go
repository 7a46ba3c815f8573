package nodes

import (
	"time"

	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/fsm"
)

// This file tells a node that runs without reporting from one that is down. No decision depends on that, only
// the diagnosis.

const (
	// maxAfterlife is how long the roles of a dead node can seem to respond, because servers are only polled.
	maxAfterlife = 2 * Silence
	// noticeLife is how long a notice counts. Its node may try several dead servers before it finds the leader again.
	noticeLife = 15 * time.Second
)

type noted struct {
	inventory.Notice
	at time.Time
}

// Note records why a node does not report. It rejects a notice unless that node has reported from the same address before.
func (t *Tracker) Note(now time.Time, state *fsm.State, from inventory.Sender, n inventory.Notice) error {
	if err := checkSender(state, from, n.Name); err != nil {
		return err
	}
	if known, _ := state.NodeRecord(n.Name); !known.Reports || known.Address != n.Address {
		return refuse("node %.64q has never reported from %.64q", n.Name, n.Address)
	}
	if t.notices == nil {
		t.notices = make(map[string]noted)
	}
	n.Fault = shorten(n.Fault)
	t.notices[n.Name] = noted{n, now}
	return nil
}

// addMessages adds the recent report or notice of a node to its view.
func (t *Tracker) addMessages(now time.Time, n *node) {
	if last, heard := t.reports[n.Name]; heard && now.Sub(last.at) <= Silence {
		n.report, n.up, n.clockOffset = &last.Report, true, offset(last.Clock, last.at)
	}
	if last, heard := t.notices[n.Name]; heard && now.Sub(last.at) <= noticeLife {
		n.notice, n.clockOffset = &last.Notice, offset(last.Clock, last.at)
	}
}

// offset returns how far the clock of a message's sender is ahead, or nil if the message has no time.
func offset(sent, arrived time.Time) *time.Duration {
	if sent.IsZero() {
		return nil
	}
	return new(sent.Sub(arrived))
}

// unreported reports whether the process of a node runs, although its reports have stopped.
func (n *node) unreported() bool {
	if !n.Reports || n.Retired() {
		return false
	}
	return n.notice != nil || n.silent > maxAfterlife && n.roleResponds()
}

// undecided reports whether it is too early to tell if a node has died, or has only stopped reporting.
func (n *node) undecided() bool {
	shouldReport := n.Reports && !n.Retired()
	return shouldReport && !n.unreported() && n.roleResponds()
}

// roleResponds reports whether one of the roles that a node has reported seems to run.
func (n *node) roleResponds() bool {
	for _, d := range n.drives {
		if d.recorded && d.cs != nil && d.cs.present {
			return true
		}
	}
	serverResponds := n.server != nil && n.server.Healthy
	return serverResponds || n.gatewayResponds
}
