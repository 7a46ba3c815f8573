package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// Raft's configuration holds the last recorded address of each member. Members can move, even all
// at once, when there is no leader to record it. A member is therefore dialed at:
//
//   - the address that it last announced in a handshake;
//   - the address in this process's flags;
//   - the recorded address;
//   - the address at which other members would dial it;
//   - the addresses of unspecified members (Config.Near).
//
// An address alone never identifies a member: the peer must pass the handshake (see check). Members
// that have moved then become the leader in turn, and each records its own address (see relocate).

// addressBook holds the addresses learned from handshakes.
type addressBook struct {
	mu        sync.Mutex
	announced map[string]announcement // addresses that members announced for themselves
	reported  map[string]string       // addresses that members reported for others
}

// announcement is the address that a member announced. It is valid while the configuration still
// has the address noted.
type announcement struct{ recorded, address string }

// learnFrom records the addresses in a reply, even one from an unintended member. It ignores other
// clusters and impostors.
func (n *Node) learnFrom(r reply) {
	if foreign(n.Cluster(), r.Cluster) || n.directoryMismatch(r.ID, r.Directory) {
		return
	}
	n.learn(r.ID, r.Address)
	n.addressBook.mu.Lock()
	defer n.addressBook.mu.Unlock()
	maps.Copy(n.addressBook.reported, r.Members)
}

// learn records the address that a member announced. Older versions announce none.
func (n *Node) learn(id, address string) {
	s, member := n.raftMember(id)
	if !member || address == "" {
		return
	}
	n.addressBook.mu.Lock()
	defer n.addressBook.mu.Unlock()
	n.addressBook.announced[id] = announcement{string(s.Address), address}
}

// lookup returns the address that a member announced and the one that others reported for it.
// Either is empty if unknown.
func (w *addressBook) lookup(s raftMember) (own, reported string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if last := w.announced[string(s.ID)]; last.recorded == string(s.Address) {
		own = last.address
	}
	return own, w.reported[string(s.ID)]
}

// locate returns the best known addresses of a member.
func (n *Node) locate(s raftMember) Server {
	if string(s.ID) == n.self.ID {
		return n.self
	}
	own, _ := n.addressBook.lookup(s)
	return n.config.Locate(string(s.ID), cmp.Or(own, string(s.Address)))
}

// candidates returns the Raft addresses at which a member may be, most likely first.
func (n *Node) candidates(s raftMember) []string {
	own, reported := n.addressBook.lookup(s)
	flag, _ := find(n.config.Servers, string(s.ID))
	var addresses []string
	for _, at := range append([]string{own, flag.Raft, string(s.Address), reported}, n.config.Near...) {
		if at == "" {
			continue
		}
		at = n.config.Locate(string(s.ID), at).Raft
		if !slices.Contains(addresses, at) && at != n.self.Raft {
			addresses = append(addresses, at)
		}
	}
	return addresses
}

// dialResult is the outcome of one connection attempt.
type dialResult struct {
	conn net.Conn
	reply
	err error
}

// call connects to the member that g addresses, and performs the handshake. It tries the first address,
// and all others in parallel if that fails or is slow. If the member rejects the connection, call returns
// both its reply and an error.
func (n *Node) call(ctx context.Context, g greeting, addresses ...string) (net.Conn, reply, error) {
	if len(addresses) == 0 {
		return nil, reply{}, fmt.Errorf("no address is known for server %s", g.To)
	}
	ctx, cancel := context.WithCancel(ctx)
	answers := make(chan dialResult, len(addresses))
	var calls sync.WaitGroup
	defer func() {
		cancel()
		calls.Wait()
		for len(answers) > 0 {
			if late := <-answers; late.err == nil {
				late.conn.Close()
			}
		}
	}()
	try := func(addresses []string) {
		for _, at := range addresses {
			calls.Go(func() {
				conn, r, err := n.dialMember(ctx, g, at)
				answers <- dialResult{conn, r, err}
			})
		}
	}
	try(addresses[:1])
	soon := time.NewTimer(n.config.Timeout)
	defer soon.Stop()
	var refusal reply
	var errs []error
	for others := addresses[1:]; len(errs) < len(addresses); others = nil {
		select {
		case a := <-answers:
			if a.err == nil {
				return a.conn, a.reply, nil
			}
			errs = append(errs, a.err)
			if !refusal.Expelled {
				refusal = a.reply
			}
		case <-soon.C:
		}
		try(others)
	}
	return nil, refusal, errors.Join(errs...)
}

// memberAddresses returns the best known Raft address of each member.
func (n *Node) memberAddresses() map[string]string {
	members := make(map[string]string)
	for _, s := range n.raftMembers() {
		members[string(s.ID)] = n.locate(s).Raft
	}
	return members
}

// byID makes Raft dial members by ID instead of by address.
type byID struct{}

// ServerAddr implements raft.ServerAddressProvider.
func (byID) ServerAddr(id raft.ServerID) (raft.ServerAddress, error) {
	return raft.ServerAddress(id), nil
}

// relocate records this member's address if it has moved. Otherwise it transfers leadership to a
// member that has moved, so that it can record its own. The leader never changes a follower's
// address, because that would race with the Raft library's replication. An address that is still
// recorded for another member is not reassigned, so members that have swapped addresses keep their
// old records.
func (n *Node) relocate(term context.Context) error {
	seats := n.raftMembers()
	moved := slices.DeleteFunc(slices.Clone(seats), func(s raftMember) bool {
		at := n.locate(s).Raft
		return !s.votes() || slices.ContainsFunc(seats, func(other raftMember) bool { return string(other.Address) == at })
	})
	if len(moved) == 0 {
		return nil
	}
	if slices.ContainsFunc(moved, func(s raftMember) bool { return string(s.ID) == n.self.ID }) {
		return n.Join(term, n.self)
	}
	next := string(moved[0].ID)
	n.config.Log.Info("cluster: transferring leadership so that a moved server can record its address", "id", next)
	return n.Transfer(term, next)
}
