package chunkserver

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/internal/margin"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

// A primary orders a write only if each member that commits require has space for it. Package margin has the rules.
// This file connects them to the primary's own drive and to its peers.

// ampleSpace is more space than writes can consume between two measurements.
var ampleSpace = chunk.Room{Bytes: 4 << 30, Files: 1 << 16}

// ample reports whether a drive is so far from its margin that writes need no check.
func ample(drive wire.Alive) bool {
	return drive.Room.Bytes >= drive.Margin+ampleSpace.Bytes && drive.Room.Files >= ampleSpace.Files
}

// A watchedDrive is a drive without ample space.
type watchedDrive struct {
	id chunk.ChunkserverID
	*margin.Member
}

// watchedDrives appends the drives without ample space that commits require. It measures the local one, if that is
// among them.
func (c *copyset) watchedDrives(drives []watchedDrive) []watchedDrive {
	s := c.server
	if !ample(*s.measured.Load()) {
		s.ownSpace.Drive.Refresh()
		drives = append(drives, watchedDrive{s.id, &s.ownSpace})
	}
	peers := s.watched.Load()
	if peers == nil {
		return drives
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, m := range c.core.Config().Members {
		if p := (*peers)[m.Chunkserver]; p != nil && c.core.Awaits(p.id) {
			drives = append(drives, watchedDrive{p.id, &p.space})
		}
	}
	return drives
}

// admit returns nil if the members have space for an operation that a client has sent in an epoch. It returns
// chunk.ErrNotReady if it cannot tell without waiting.
func (c *copyset) admit(epoch chunk.Epoch, op *chunk.Op) error {
	if op.Kind != chunk.OpWrite {
		return c.admitFlatten(growth(op))
	}
	drives := c.watchedDrives(make([]watchedDrive, 0, 4))
	if len(drives) == 0 {
		return nil
	}
	if err := c.check(epoch); err != nil { // or a misdirected write would use up the volume's portion
		return err
	}
	w := margin.Write{Volume: op.Ref.Volume, Attachment: op.Token.Attachment, Bytes: uint64(op.Len), Growth: uint64(op.Len)}
	for _, d := range drives {
		if d.Roomy(w.Bytes) {
			continue
		}
		var err error
		if w.Growth, err = c.server.store.Growth(op); err != nil {
			return err
		}
		break
	}
	var refusal error
	for _, d := range drives { // all of them, so that their grants arrive together
		if err := d.Check(w); err != nil && !errors.Is(refusal, chunk.ErrNoSpace) {
			refusal = fmt.Errorf("chunkserver %d: %w", d.id, err)
		}
	}
	if refusal != nil {
		return refusal
	}
	for _, d := range drives {
		d.Charge(w)
	}
	return nil
}

// admitFlatten returns chunk.ErrNoSpace if a flatten of n bytes finds a member full. A flatten adds only index
// records, so it needs no portion.
func (c *copyset) admitFlatten(n int) error {
	if n == 0 {
		return nil
	}
	for _, d := range c.watchedDrives(nil) {
		if d.Full() {
			return fmt.Errorf("%w: the replica on chunkserver %d is out of space", chunk.ErrNoSpace, d.id)
		}
	}
	return nil
}

// grow decides a primary's request to let a volume grow on this drive.
func (s *Server) grow(_ context.Context, req wire.Grow) (wire.Grant, error) {
	if _, err := s.usage(); err != nil {
		return wire.Grant{}, err
	}
	return s.ledger.Grant(time.Now(), *s.measured.Load(), req), nil
}

// ownDrive is the margin.Drive of a primary's own store.
type ownDrive struct{ s *Server }

// Refresh ignores an error, which the next heartbeat finds again.
func (d ownDrive) Refresh() { _, _ = d.s.usage() }

func (d ownDrive) Ask(req wire.Grow, done func(wire.Grant, error)) { done(d.s.grow(d.s.ctx, req)) }

// Refresh and Ask make a peer a margin.Drive.

func (p *peer) Refresh() { p.sendPing(p.server.link(p.id)) }

func (p *peer) Ask(req wire.Grow, done func(wire.Grant, error)) {
	conn := p.server.link(p.id)
	head, err := json.Marshal(req)
	if conn == nil || err != nil {
		done(wire.Grant{}, cmp.Or(err, wire.ErrUnavailable))
		return
	}
	conn.Start(wire.KindGrow, head, nil, func(reply []byte, err error) {
		var grant wire.Grant
		if err == nil {
			err = json.Unmarshal(reply, &grant)
		}
		done(grant, err)
	})
}

// alive encodes the reply to a peer's ping.
func (s *Server) alive() []byte {
	if !ample(*s.measured.Load()) {
		s.ownSpace.Drive.Refresh() // the report must include the writes that the peer has sent before the ping
	}
	b, err := json.Marshal(s.measured.Load())
	if err != nil {
		panic(fmt.Sprintf("chunkserver: encode ping reply: %v", err)) // cannot fail for plain values
	}
	return b
}

// recordPeerSpace records the space in a peer's reply to a ping. admitted is the peer's margin.Member.Admitted as of
// that ping. The reply of an older version is empty.
func (s *Server) recordPeerSpace(p *peer, reply []byte, admitted uint64) {
	var drive wire.Alive
	watched := json.Unmarshal(reply, &drive) == nil && !ample(drive)
	p.space.Report(drive, admitted)
	s.mu.Lock()
	defer s.mu.Unlock()
	if p.watched != watched {
		p.watched = watched
		s.listWatched()
	}
}

// listWatched rebuilds Server.watched. mu must be held.
func (s *Server) listWatched() {
	watched := make(map[chunk.ChunkserverID]*peer)
	for id, p := range s.peers {
		if p.watched {
			watched[id] = p
		}
	}
	if len(watched) == 0 {
		s.watched.Store(nil)
		return
	}
	s.watched.Store(&watched)
}
