package cluster

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"sync"

	"github.com/localsnap/localsnap/chunkserver/inventory"
)

// A member that has stopped cannot be asked why. It therefore sends its error to the other members, which
// show it to operators until they reach the member again. No decision of the cluster depends on it.

// A farewell is the part of a greeting that says why the dialer has stopped. It is zero while the dialer runs.
type farewell struct {
	Ends   string                  // the error
	Damage *inventory.ServerDamage `json:",omitempty"`
}

// faultText returns the text of err, shortened so that it fits in a handshake.
func faultText(err error) string { return fmt.Sprintf("%.1000v", err) }

// Diagnose describes the error that has stopped the member c, if its directory is damaged or disagrees with the
// other members, or if it cannot apply an entry. It returns nil for any other error.
func Diagnose(c Config, err error) *inventory.ServerDamage {
	damage, damaged := errors.AsType[*DamageError](err)
	bug, isBug := errors.AsType[*BugError](err)
	self, _ := find(c.Servers, c.ID)
	d := &inventory.ServerDamage{Server: c.ID, Address: self.API, Dir: absolute(c.Dir)}
	switch {
	case errors.Is(err, ErrRestart):
		return nil
	case isBug:
		d.Fault, d.Entry, d.Command = faultText(errors.New(bug.fault())), bug.Entry, bug.Command
		d.Replayed, d.AllVoters = bug.Replayed, bug.AllVoters
	case damaged:
		d.File, d.Fault, d.Stalled = absolute(damage.Path), faultText(damage.Err), damage.stalled()
	case errors.As(err, new(disagreement)):
		d.Fault = faultText(err)
	default:
		return nil
	}
	return d
}

// absolute returns the absolute form of path, or path itself if the working directory is unknown.
func absolute(path string) string {
	if full, err := filepath.Abs(path); err == nil {
		return full
	}
	return path
}

// AnnounceDamage sends the result of [Diagnose] to the servers in c.Servers and c.Near. It does not use the
// member's directory, and ignores servers that do not reply.
func AnnounceDamage(ctx context.Context, c Config, damage inventory.ServerDamage) {
	c = c.withDefaults()
	self, _ := find(c.Servers, c.ID)
	notice := greeting{Protocol: protocol, ID: c.ID, Address: self.Raft, farewell: farewell{damage.Fault, &damage}}

	var calls sync.WaitGroup
	for _, address := range c.Near {
		calls.Go(func() { c.deliver(ctx, address, notice) })
	}
	for _, s := range c.Servers {
		if s.ID != c.ID {
			calls.Go(func() { c.deliver(ctx, s.Raft, notice) })
		}
	}
	calls.Wait()
}

// isNotice reports whether g comes from AnnounceDamage, which addresses no particular member.
func (g greeting) isNotice() bool { return g.To == "" && g.Damage != nil }

// recordNotice stores a greeting from AnnounceDamage. The sender cannot read the IDs of its cluster and its
// directory, so it must have both the name and the address of a member.
func (n *Node) recordNotice(g greeting) {
	if s, member := n.raftMember(g.ID); member && n.locate(s).Raft == g.Address {
		n.lastEnds.Store(g.ID, g.farewell)
	}
}

// announceFailure sends the error that has just stopped this member to the others.
func (n *Node) announceFailure(cause error) {
	var calls sync.WaitGroup
	for _, s := range n.raftMembers() {
		if string(s.ID) == n.self.ID {
			continue
		}
		last := n.hello(string(s.ID))
		last.farewell = farewell{faultText(cause), Diagnose(n.config, cause)}
		for _, address := range n.candidates(s) {
			calls.Go(func() { n.config.deliver(context.Background(), address, last) })
		}
	}
	calls.Wait()
}

// deliver sends one greeting. It dials directly, because a member that has stopped has no stream.
func (c Config) deliver(ctx context.Context, address string, g greeting) {
	ctx, cancel := context.WithTimeout(ctx, 2*c.Timeout)
	defer cancel()
	conn, err := c.Dial(ctx, address)
	if err != nil {
		return
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()

	if send(conn, g) == nil {
		_ = receive(conn, new(reply)) // wait until the peer has read it
	}
}
