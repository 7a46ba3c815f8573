package cluster

import (
	"context"
	"fmt"
	"time"

	"github.com/localsnap/localsnap/fsm"
)

// Members with the same log have the same state, unless a disk, memory or software fault went
// undetected. To catch that, all members compute digests of their states at the same log entries
// and exchange them in handshakes.

// forgotten returns the fatal error of a member that has a committed entry which the others have
// lost.
func forgotten(entry uint64) error {
	return fmt.Errorf("the other servers have lost acknowledged changes and continue without them: they lack log entry %d. One of them may have "+
		"been started from an old copy of its directory. This server's directory is complete and has been preserved. To continue from it, stop the others and run "+
		"localsnap cluster restore. To continue without it, run localsnap cluster remove-dead and rejoin this server with an empty directory", entry)
}

// different returns the fatal error of a member whose state differs from the majority's.
func different(entry uint64) error {
	return fmt.Errorf("the state of this server differs from that of the majority at log entry %d: its disk or memory may be faulty. "+
		"Its directory has been preserved. Run localsnap cluster remove-dead and rejoin this server with an empty directory", entry)
}

// compare stops this member if its digest differs from the majority's.
func (n *Node) compare() {
	tick := time.NewTicker(5 * n.config.Timeout)
	defer tick.Stop()
	for compared := uint64(0); ; {
		select {
		case <-n.closing:
			return
		case <-tick.C:
		}
		mine := n.state.Taken()
		if mine.Index == compared {
			continue
		}
		switch agreed, ok := n.agreed(mine.Index); {
		case !ok: // no majority has reported a digest for this entry yet
		case agreed == mine:
			compared = mine.Index
		default:
			_ = n.disk.end(different(mine.Index))
			return
		}
	}
}

// agreed returns the digest that a majority of the voters reports for an entry, if there is one.
func (n *Node) agreed(entry uint64) (fsm.Digest, bool) {
	seats := n.raftMembers()
	replies := n.poll(context.Background(), seats, n.config.Timeout, 0)
	voters, _ := countVoters(seats, replies)
	have := make(map[fsm.Digest]int)
	for _, s := range seats {
		if d := replies[s.ID].Health.Digest; s.votes() && d.Index == entry {
			have[d]++
			if have[d] >= majority(voters) {
				return d, true
			}
		}
	}
	return fsm.Digest{}, false
}
