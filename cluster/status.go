package cluster

import (
	"time"

	"github.com/hashicorp/raft"

	"github.com/localsnap/localsnap/chunkserver/meter"
	"github.com/localsnap/localsnap/fsm"
)

// Status is a member's Raft status.
type Status struct {
	State    string // leader, follower, candidate or shutdown
	Term     uint64
	Last     uint64             // index of the last entry in the log; a leader may still be writing it
	Commit   uint64             // index of the last entry known to be committed
	Applied  uint64             // index of the last applied entry
	Silence  time.Duration      // time since the last contact with the leader; 0 on the leader, -1 if there was none
	Requests int                // requests in flight
	Writes   meter.Distribution // latency of writes to the log and the vote

	Voters  int // in this member's configuration
	MayFail int // further voters that may fail without the loss of the quorum; only the leader knows that

	Commands map[string]CommandTime // the applied commands, by the name of their type
	Accesses uint64                 // the records that commands and queries have read
}

// StateSize returns the size of this member's state.
func (n *Node) StateSize() fsm.StateSize { return n.state.Size() }

var states = map[raft.RaftState]string{
	raft.Leader: "leader", raft.Follower: "follower", raft.Candidate: "candidate", raft.Shutdown: "shutdown",
}

// Status returns the member's current status.
func (n *Node) Status() Status {
	s := Status{
		State:    states[n.raft.State()],
		Term:     n.raft.CurrentTerm(),
		Last:     n.raft.LastIndex(),
		Commit:   n.raft.CommitIndex(),
		Applied:  n.raft.AppliedIndex(),
		Requests: len(n.slots),
		Writes:   n.disk.writes.Seen(),
		Commands: n.machine.times.current(),
	}
	byCommands, byViews := n.state.Accesses()
	s.Accesses = byCommands + byViews

	if s.State == "leader" && !n.guards.Leads() { // Raft steps down only when its disk responds
		s.State = "follower"
	}

	s.Voters, s.MayFail = n.tolerance()

	switch contact := n.raft.LastContact(); {
	case s.State == "leader":
	case contact.IsZero():
		s.Silence = -1
	default:
		s.Silence = time.Since(contact)
	}
	return s
}

// tolerance returns the number of voters, and how many more of them may fail. It asks no other member: a voter counts
// as working while it accepts this member's entries.
func (n *Node) tolerance() (voters, mayFail int) {
	working := 0
	for _, s := range n.raftMembers() {
		if !s.votes() {
			continue
		}

		voters++
		if string(s.ID) == n.self.ID || n.guards.CaughtUp(s.ID) {
			working++
		}
	}
	return voters, max(0, working-majority(voters))
}
