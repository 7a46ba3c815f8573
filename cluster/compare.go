package cluster

import (
	"context"
	"strconv"
	"time"

	"github.com/hashicorp/raft"
)

// Members with the same log have the same state, unless a disk, memory or software fault went
// undetected. To catch that, they exchange two things in their handshakes:
//
//   - a checksum of the commands that both have applied recently (recent.go), which finds a different
//     command within seconds;
//   - a digest of the whole state, which all compute at the same log entry every ten minutes, and
//     after a disputed purge (purge.go).
//
// Neither writes anything. A member stops only if a majority of the voters gives one answer and its own
// differs. A member that cannot answer, because it lags or has restarted, counts
// for neither side.

// compareTimeouts is the number of timeouts between two comparisons.
const compareTimeouts = 5

// A comparison holds the members' answers to one question about the entries up to an index.
type comparison struct {
	entry   uint64
	answers map[raft.ServerID]string // includes this member's, unless it is empty
}

// agreed returns the answer of a majority of the voters, if there is one.
func (c comparison) agreed(seats []raftMember) (answer string, ok bool) {
	voters := 0
	counts := make(map[string]int)
	for _, s := range seats {
		if !s.votes() {
			continue
		}
		voters++
		if answer, ok := c.answers[s.ID]; ok {
			counts[answer]++
		}
	}
	for answer, count := range counts {
		if count >= majority(voters) {
			return answer, true
		}
	}
	return "", false
}

// compare stops this member if its state or its recent commands differ from the majority's. It contacts
// the others only while it has something that a majority has not confirmed.
func (n *Node) compare() {
	tick := time.NewTicker(compareTimeouts * n.config.Timeout)
	defer tick.Stop()
	var confirmed [2]uint64 // the entry of the last agreement, for each of the comparisons
	for {
		select {
		case <-n.closing:
			return
		case <-tick.C:
		}
		n.skipOtherEntries()
		if confirmed == [2]uint64{n.state.Taken().Index, n.machine.recent.known().Last} {
			continue
		}
		seats := n.raftMembers()
		replies := n.poll(n.stream.ctx, seats, n.config.Timeout, 0)
		for i, c := range n.comparisons(n.stream.ctx, seats, replies) {
			agreed, ok := c.agreed(seats)
			mine, answered := c.answers[raft.ServerID(n.self.ID)]
			switch {
			case c.entry == 0, ok && agreed == mine:
				confirmed[i] = c.entry
			case ok && answered:
				_ = n.disk.end(different(c.entry))
				return
			}
		}
	}
}

// skipOtherEntries extends the recent commands over the applied entries that Raft does not pass to the state
// machine. Another member may have applied a command in place of one of them.
func (n *Node) skipOtherEntries() {
	known := n.machine.recent.known()
	if known.empty() {
		return
	}
	others := span{known.Last, known.Last}
	for others.Last < n.raft.AppliedIndex() {
		var l raft.Log
		if n.disk.GetLog(others.Last+1, &l) != nil || l.Type == raft.LogCommand {
			break
		}
		others.Last++
	}
	n.machine.recent.skip(others)
}

// comparisons returns the comparison of the digests and that of the recent commands.
func (n *Node) comparisons(ctx context.Context, seats []raftMember, replies map[raft.ServerID]reply) [2]comparison {
	return [2]comparison{n.compareDigests(replies), n.compareCommands(ctx, seats, replies)}
}

// compareDigests compares the digests of the entry at which this member has computed its latest one.
func (n *Node) compareDigests(replies map[raft.ServerID]reply) comparison {
	mine := n.state.Taken()
	if mine.Index == 0 {
		return comparison{}
	}
	c := comparison{mine.Index, map[raft.ServerID]string{raft.ServerID(n.self.ID): mine.Sum}}
	for id, r := range replies {
		if r.Health.Digest.Index == mine.Index {
			c.answers[id] = r.Health.Digest.Sum
		}
	}
	return c
}

// compareCommands compares the recent commands. Each reply covers another span, so two replies that
// contradict this member may also contradict each other. compareCommands therefore asks again, for the
// span that all contradicting replies cover.
func (n *Node) compareCommands(ctx context.Context, seats []raftMember, replies map[raft.ServerID]reply) comparison {
	recent, self := &n.machine.recent, raft.ServerID(n.self.ID)
	known := recent.known()
	if known.empty() {
		return comparison{}
	}
	disputed, found := known, false
	same := comparison{known.Last, map[raft.ServerID]string{self: "same"}}
	for id, r := range replies {
		if recent.contradicts(r.Recent) {
			disputed, found = disputed.intersect(r.Recent.span), true
		} else if r.Recent.Last == known.Last {
			same.answers[id] = "same"
		}
	}
	if !found {
		return same
	}
	c := comparison{disputed.Last, make(map[raft.ServerID]string)}
	for _, s := range seats {
		if _, runs := replies[s.ID]; !runs {
			continue
		}
		if answer := n.askChecksum(ctx, s, disputed); answer.span == disputed {
			c.answers[s.ID] = strconv.FormatUint(answer.Sum, 16)
		}
	}
	return c
}

// askChecksum returns a member's checksum of its commands in a span, or zero if it does not reply.
func (n *Node) askChecksum(ctx context.Context, s raftMember, of span) checksum {
	if string(s.ID) == n.self.ID {
		return n.machine.recent.checksum(of)
	}
	ctx, cancel := context.WithTimeout(ctx, n.config.Timeout)
	defer cancel()
	question := n.hello(string(s.ID))
	question.Recent = of
	conn, r, err := n.call(ctx, question, n.candidates(s)...)
	if err != nil {
		return checksum{}
	}
	conn.Close()
	return r.Recent
}

// differences returns, for each member that gives another answer than the majority, a description of that
// fault. Without a majority, it describes the members that differ from this one.
func (n *Node) differences(ctx context.Context, seats []raftMember, replies map[raft.ServerID]reply) map[raft.ServerID]string {
	faults := make(map[raft.ServerID]string)
	for _, c := range n.comparisons(ctx, seats, replies) {
		reference, ok := c.agreed(seats)
		fault := "its state differs from that of the majority"
		if !ok {
			reference, ok = c.answers[raft.ServerID(n.self.ID)]
			fault = "its state differs from that of server " + n.self.ID
		}
		for id, answer := range c.answers {
			if ok && answer != reference {
				faults[id] = fault
			}
		}
	}
	return faults
}
