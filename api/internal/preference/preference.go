// Package preference tells a load balancer which of its servers leads, so that requests avoid the hop through a follower.
//
// The balancer knows its servers only by its own labels, such as s1, and has little logic. So it stores a memo that it
// does not interpret. It sends that memo with each health check, along with the label of the checked server. The server
// adds what it knows, and returns the new memo and the label to prefer. The servers store nothing.
//
// A follower can therefore name a new leader before the balancer has checked that leader again. Two overlapping checks
// can lose an update, which the next check repeats. A wrong preference costs only time, because any server accepts requests.
package preference

import (
	"encoding/json"
	"hash/crc32"
	"maps"
	"slices"
)

// maxDoubts is the number of checks in a row that must report a lower term before the memo accepts it. A term falls
// after a restore of the metadata. A server that merely lags is contradicted by the next check of another one.
const maxDoubts = 8

// A View is what one server knows at the time of a check.
type View struct {
	Self     string // the server's ID
	Leader   string // the leader's ID, or "" if the server knows none
	Term     uint64 // the leader's Raft term
	Draining bool   // the server is shutting down, so the balancer should avoid it
}

// A tag stands for a server's ID, which health checks do not reveal.
type tag uint32

func tagOf(id string) tag { return tag(crc32.ChecksumIEEE([]byte(id))) }

// A memo is the sum of the earlier checks. Servers of different versions pass it on, so fields are only added.
type memo struct {
	Leader  tag
	Term    uint64
	Doubts  int            // consecutive checks that have reported a lower term
	Servers map[string]tag // by label; only those that knew a leader at their last check, and were not draining
}

// Update adds the view of the server with a label to a memo. It returns the new memo, and the label to prefer or "".
func Update(stored, label string, view View) (updated, preferred string) {
	m := parse(stored)

	delete(m.Servers, label)
	if view.Leader != "" {
		m.learn(view)
		if !view.Draining {
			m.Servers[label] = tagOf(view.Self)
		}
	}

	text, _ := json.Marshal(m) // it has only plain values
	return string(text), m.leaderLabel()
}

// parse returns an empty memo if the text is invalid, as it is in a balancer's first check.
func parse(text string) memo {
	var m memo
	if json.Unmarshal([]byte(text), &m) != nil || m.Servers == nil {
		return memo{Servers: make(map[string]tag)}
	}
	return m
}

// learn adopts the leader of a view, unless the memo knows a higher term.
func (m *memo) learn(view View) {
	if view.Term < m.Term && m.Doubts < maxDoubts {
		m.Doubts++
		return
	}
	m.Leader, m.Term, m.Doubts = tagOf(view.Leader), view.Term, 0
}

func (m *memo) leaderLabel() string {
	for _, label := range slices.Sorted(maps.Keys(m.Servers)) {
		if m.Servers[label] == m.Leader {
			return label
		}
	}
	return ""
}
