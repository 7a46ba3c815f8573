package cluster

import (
	"context"
	"errors"
	"maps"
	"sync"
	"sync/atomic"
	"time"
)

// ErrExpelled means that this server is no longer a member of its cluster.
var ErrExpelled = errors.New("this server is no longer a member of its cluster: it was removed, or has lost its data directory. To rejoin, remove it if it is still listed, and join with an empty directory")

// watchRemoval detects that this member has been removed. It queries the others when the leader has
// been silent for a while, or when the member is missing from its own configuration. It also
// persists the roster when that changes.
func (n *Node) watchRemoval() {
	const silence = 5 // timeouts
	tick := time.NewTicker(n.config.Timeout)
	defer tick.Stop()
	for kept := n.kept; ; {
		select {
		case <-n.closing:
			return
		case <-tick.C:
		}
		if r := n.roster(); r.Cluster != kept.Cluster || !maps.Equal(r.Directories, kept.Directories) {
			if n.saveRoster(r) == nil {
				kept = r
			}
		}
		_, member := n.raftMember(n.self.ID)
		if member && n.health().Silent < silence*n.config.Timeout || !n.expelled() {
			continue
		}
		n.retire()
		return
	}
}

// expelled reports whether the leader confirms that this server is not a member.
func (n *Node) expelled() bool {
	ctx, cancel := context.WithTimeout(n.stream.ctx, 5*n.config.Timeout)
	defer cancel()
	var calls sync.WaitGroup
	var expelled atomic.Bool
	for _, s := range n.raftMembers() {
		if string(s.ID) != n.self.ID {
			calls.Go(func() {
				if r, _ := n.probe(ctx, s); r.Expelled {
					expelled.Store(true)
				}
			})
		}
	}
	calls.Wait()
	return expelled.Load()
}

// retire stops this member permanently.
func (n *Node) retire() {
	if err := n.disk.Set(keyExpelled, []byte{1}); err == nil {
		n.disk.fail(ErrExpelled)
	}
}
