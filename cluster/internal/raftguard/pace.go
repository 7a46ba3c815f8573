package raftguard

import (
	"time"

	"github.com/hashicorp/raft"
)

// A commitPacer makes a busy follower apply its entries in fewer transactions, which cost more than most commands.
// The follower still stores and acknowledges each entry at once. Only the relay's goroutine uses the pacer.
type commitPacer struct {
	period time.Duration
	passed time.Time // when the library has last received a commit index
}

// pace removes the commit index from a request with entries, unless the period has elapsed. That is always
// safe, and the leader repeats the index in each request. Once it is idle, it sends requests without entries.
func (p *commitPacer) pace(req *raft.AppendEntriesRequest) {
	if len(req.Entries) > 0 && time.Since(p.passed) < p.period {
		req.LeaderCommitIndex = 0
		return
	}
	p.passed = time.Now()
}
