package chunkserver

import (
	"encoding/json"
	"fmt"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/resync"
	"github.com/localsnap/localsnap/chunkserver/sleep"
	"github.com/localsnap/localsnap/chunkserver/store"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

const (
	// minFreeSpace is the free space, in bytes, below which a store counts as full.
	minFreeSpace = 16 << 20
	// shedPeriod is the minimum interval between attempts to free space. Attempts that remain
	// expensive use at most a tenth of the time.
	shedPeriod = 2 * time.Second
)

// measure polls the free space and the client load until the server stops, so that requests need
// not compute them.
func (s *Server) measure() {
	for sleep.For(s.ctx, pingPeriod) == nil {
		s.usage()
		s.pace.sample(s.writes.Seen().Total, s.clients.Seen().Reads)
	}
}

// usage measures the store's usage and records it.
func (s *Server) usage() (store.Usage, error) {
	usage, err := s.store.Usage()
	if err == nil {
		s.room.Measured(usage.Used, usage.Room)
	}
	return usage, err
}

// ampleSpace is more space than writes can consume between two measurements.
var ampleSpace = chunk.Room{Bytes: 4 << 30, Files: 1 << 16}

// admit returns chunk.ErrNoSpace if n more bytes would cut into the reserve. It skips the statfs,
// which takes longer than ordering a write, if the last measurement showed ample space.
func (s *Server) admit(n int) error {
	if left := s.room.Left(); left.Bytes >= ampleSpace.Bytes && left.Files >= ampleSpace.Files {
		return nil
	}
	return s.store.Admit(n)
}

// alive encodes the reply to a peer's ping.
func (s *Server) alive() []byte {
	b, err := json.Marshal(wire.Alive{Room: s.room.Left()})
	if err != nil {
		panic(fmt.Sprintf("chunkserver: encode ping reply: %v", err)) // cannot fail for plain values
	}
	return b
}

// recordPeerSpace records whether a peer is full, from its ping reply. Older versions omit this.
func (s *Server) recordPeerSpace(p *peer, sign []byte) {
	var alive wire.Alive
	full := json.Unmarshal(sign, &alive) == nil && alive.Room.Admit(minFreeSpace) != nil
	s.mu.Lock()
	defer s.mu.Unlock()
	if p.full != full {
		p.full = full
		s.listFull()
	}
}

// listFull rebuilds the list of full peers. mu must be held.
func (s *Server) listFull() {
	var full []chunk.ChunkserverID
	for id, p := range s.peers {
		if p.full {
			full = append(full, id)
		}
	}
	s.full.Store(&full)
}

// admit returns chunk.ErrNoSpace if a member that commits require is full. Writes ordered before
// the primary learns this use that member's reserve.
func (c *copyset) admit() error {
	full := c.server.full.Load()
	if full == nil {
		return nil
	}
	for _, id := range *full {
		c.mu.Lock()
		awaited := c.core.Awaits(id)
		c.mu.Unlock()
		if awaited {
			return fmt.Errorf("%w: the replica on chunkserver %d is out of space", chunk.ErrNoSpace, id)
		}
	}
	return nil
}

// reserveSpace reserves space for a resync, and notifies the leader when the outcome changes.
func (c *copyset) reserveSpace(claim resync.Claim) error {
	s := c.server
	if _, err := s.usage(); err != nil {
		return err
	}
	c.mu.Lock()
	short := c.core.Short()
	c.mu.Unlock()
	turned, err := s.room.Claim(c.id, claim, short)
	if turned {
		if err != nil {
			s.log.Warn("not enough space to resync a replica", "copyset", c.id, "err", err)
		} else {
			s.log.Info("enough space again to resync a replica", "copyset", c.id)
		}
		s.triggerHeartbeat()
	}
	return err
}

// freeSpace periodically frees stale blocks of out replicas whose resync does not fit, until the
// server stops.
func (s *Server) freeSpace() {
	var backoff shedBackoff
	for pause := shedPeriod; sleep.For(s.ctx, pause) == nil; {
		began := time.Now()
		for _, c := range s.all() {
			if err := c.freeSpace(); err != nil && s.ctx.Err() == nil {
				s.log.Debug("cannot free stale blocks, retrying", "copyset", c.id, "err", err)
			}
		}
		pause = backoff.after(time.Since(began))
	}
}

// A shedBackoff spaces the attempts to free space.
type shedBackoff struct{ last time.Duration }

// after returns the pause after an attempt. It takes two long attempts in a row to lengthen the
// pause. A single one has met a stall, or has freed much, which only the next attempt can report.
func (b *shedBackoff) after(took time.Duration) time.Duration {
	pause := max(shedPeriod, 9*min(b.last, took))
	b.last = took
	return pause
}

func (c *copyset) freeSpace() error {
	c.mu.Lock()
	config := c.core.Config()
	c.mu.Unlock()
	var state chunk.MemberState
	if m := config.Member(c.server.id); m != nil {
		state = m.State
	}
	if !c.server.room.Pressed(c.id, state) {
		return nil
	}
	p := pull{copyset: c, primary: config.Primary, stream: wire.Stream{Copyset: c.id, Epoch: config.Epoch}}
	return p.try(c.server.ctx, true)
}
