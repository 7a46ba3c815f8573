package cluster

import (
	"context"
	"fmt"
)

// Two servers on copies of one directory would both vote as the same member, and could form two
// quorums. A copy looks like a member that has moved, except that the original still replies.

// checkOriginal returns an error if the dialer announces a new address while the member that it claims
// to be still runs at its recorded one.
func (n *Node) checkOriginal(ctx context.Context, g greeting) error {
	s, _ := n.raftMember(g.ID)
	announced, _ := n.addressBook.lookup(s)
	recorded := n.config.Locate(g.ID, string(s.Address)).Raft
	if g.Address == "" || g.Address == recorded || g.Address == announced {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, n.config.Timeout/2) // the dialer is waiting
	defer cancel()
	if r, err := n.probeAt(ctx, g.ID, recorded); err != nil || r.Address == "" || r.Address == g.Address {
		return nil
	}
	return fmt.Errorf("server %s is running at %s, and the one at %s uses a copy of its directory: "+
		"to add a server, empty the copy and join under another name", g.ID, recorded, g.Address)
}
