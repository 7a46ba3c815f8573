package chunkserver

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/internal/margin"
	"github.com/localsnap/localsnap/chunkserver/store"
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

// admit returns no error if the members have space for an operation that a client has sent in an epoch. It returns
// chunk.ErrNotReady if it cannot tell without waiting. The caller must pass the loan to Server.endLoan.
func (c *copyset) admit(epoch chunk.Epoch, op *chunk.Op) (margin.Loan, error) {
	switch op.Kind {
	case chunk.OpWrite:
		return c.admitWrite(epoch, op)
	case chunk.OpZero:
		return margin.Loan{}, c.admitTrim(epoch, op)
	case chunk.OpFlatten:
		return margin.Loan{}, c.admitFlatten(epoch, *op)
	}
	return margin.Loan{}, nil
}

func (c *copyset) admitWrite(epoch chunk.Epoch, op *chunk.Op) (_ margin.Loan, err error) {
	drives := c.watchedDrives(make([]watchedDrive, 0, 4))
	if len(drives) == 0 {
		return margin.Loan{}, nil
	}
	if err := c.check(epoch); err != nil { // or a misdirected write would use up the volume's portion
		return margin.Loan{}, err
	}

	bytes := uint64(op.Len)
	p := writePrice{growth: bytes}
	if !roomy(drives, bytes) {
		if p, err = c.server.price(op, drives); err != nil {
			return margin.Loan{}, err
		}
	}

	w := margin.Write{Volume: op.Ref.Volume, Attachment: op.Token.Attachment, Bytes: max(bytes, p.growth), Growth: p.growth}
	err = charge(drives, w)
	if p.overdue && errors.Is(err, chunk.ErrNoSpace) {
		err = margin.ErrOverdue
	}
	if err != nil {
		c.server.endLoan(p.loan, err)
		return margin.Loan{}, err
	}
	return p.loan, nil
}

// A writePrice is the space that a write needs on drives that are in their margins.
type writePrice struct {
	growth  uint64      // the bytes that count against the volume's portion
	loan    margin.Loan // the space for the blocks that replace those of older layers
	overdue bool        // growth may shrink once the leader replies; see margin.ErrOverdue
}

// price returns the price of a write, and takes the loan that is part of it.
func (s *Server) price(op *chunk.Op, drives []watchedDrive) (writePrice, error) {
	volume, now := op.Ref.Volume, time.Now()
	views := s.lender.Views(volume, op.Token)
	cost, err := s.store.WriteCost(op, views.All)
	if err == nil && cost.Covers {
		err = s.lender.AwaitViews(now, volume, op.Token, views)
	}
	p := writePrice{growth: cost.Growth + cost.Index, overdue: errors.Is(err, margin.ErrOverdue)}
	if err != nil && !p.overdue {
		return writePrice{}, err
	}
	if cost.Replaced == 0 {
		return p, nil
	}

	limit := drives[0].LoanLimit()
	for _, d := range drives[1:] {
		limit = min(limit, d.LoanLimit())
	}
	loan := margin.Loan{Ref: op.Ref, Bytes: cost.Replaced}
	granted, err := s.lender.Lend(now, loan, limit)
	switch {
	case granted:
		p.loan = loan
		return p, nil
	case errors.Is(err, margin.ErrOverdue):
		p.overdue = true
	case err != nil:
		return writePrice{}, err
	}

	p.growth += cost.Replaced
	return p, nil
}

// admitTrim admits the index entries that a trim adds. A trim that may hide or free data is never refused. Any other
// counts as growth, and comes from a gateway whose query has failed.
func (c *copyset) admitTrim(epoch chunk.Epoch, op *chunk.Op) error {
	drives := c.watchedDrives(nil)
	if len(drives) == 0 {
		return nil
	}
	if err := c.check(epoch); err != nil {
		return err
	}
	bytes, useful := c.server.store.TrimCost(c.id, op)
	switch {
	case bytes == 0:
		return nil
	case !useful:
		return charge(drives, margin.Write{Volume: op.Ref.Volume, Attachment: op.Token.Attachment, Bytes: bytes, Growth: bytes})
	}
	for _, d := range drives {
		if err := d.CheckTrim(); err != nil {
			return fmt.Errorf("chunkserver %d: %w", d.id, err)
		}
	}
	return nil
}

// admitFlatten admits the index entries that some flattens of one volume add.
func (c *copyset) admitFlatten(epoch chunk.Epoch, ops ...chunk.Op) error {
	drives := c.watchedDrives(nil)
	if len(drives) == 0 || len(ops) == 0 {
		return nil
	}
	if err := c.check(epoch); err != nil {
		return err
	}
	w := margin.Write{Volume: ops[0].Ref.Volume}
	for i := range ops {
		w.Bytes += store.FlattenCost(&ops[i])
	}
	w.Growth = w.Bytes
	return charge(drives, w)
}

// roomy reports whether n bytes fit outside the margins of all drives.
func roomy(drives []watchedDrive, n uint64) bool {
	return !slices.ContainsFunc(drives, func(d watchedDrive) bool { return !d.Roomy(n) })
}

// charge charges w to all drives, unless one of them rejects it.
func charge(drives []watchedDrive, w margin.Write) error {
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
// that ping.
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
