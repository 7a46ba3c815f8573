package chunkserver

import (
	"slices"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/internal/margin"
	"github.com/localsnap/localsnap/chunkserver/resync"
	"github.com/localsnap/localsnap/chunkserver/store"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/internal/sleep"
)

// shedPeriod is the minimum interval between attempts to free space. Attempts that remain
// expensive use at most a tenth of the time.
const shedPeriod = 2 * time.Second

// measure polls the free space, the speed of the drive and the client load until the server stops, so that requests need
// not compute them.
func (s *Server) measure() {
	for sleep.For(s.ctx, sleep.UntilNext(pingPeriod)) == nil {
		s.usage()
		s.measureSpeed()
		s.pace.sample(s.writes.Seen().Total, s.clients.Seen().Reads)
	}
}

// measureSpeed passes the speeds of the drive and of a journal device to the meters that depend on them.
func (s *Server) measureSpeed() {
	journal := s.store.JournalStatus()
	if !journal.OnDevice() {
		journal.JournalSync = 0
	}
	s.board.Measured(s.store.Speed())
	s.board.MeasuredJournal(journal.JournalSync)
	s.disk.SetJournal(journal.OnDevice(), journal.DriveWaiting)
}

// diskLoad returns the counters by which the leader judges the drive.
//
// Behind a journal device, the slowest replica of a copyset delays a flood of small writes, and the others then need
// not. However small its disadvantage, it would look many times slower. So the counters omit the normal delays.
func (s *Server) diskLoad() wire.DiskLoad {
	load := s.disk.Load()
	load.Busy -= s.store.JournalStatus().Paced
	return load
}

// usage measures the store's usage and records it.
func (s *Server) usage() (store.Usage, error) {
	admitted := s.ownSpace.Admitted()
	usage, err := s.store.Usage()
	if err != nil {
		return usage, err
	}
	drive := wire.Alive{Room: usage.Room, Reserve: &wire.Reserve{Size: usage.Reserve, Left: usage.ReserveLeft, Starved: usage.Starved}}
	if s.margins.Load() {
		drive.Margin = marginOf(usage)
	}
	if before := s.measured.Swap(&drive); inMargin(&drive) && !inMargin(before) {
		s.ledger.Enter(s.summarize().Attachment)
		s.triggerHeartbeat()
	}
	s.ownSpace.Report(drive, admitted)
	s.room.SetMargin(drive.Margin)
	s.room.Measured(usage.Used, usage.Room)
	return usage, nil
}

// marginOf returns the free space at which a store's margin begins.
func marginOf(usage store.Usage) uint64 { return margin.Start(usage.Used + usage.Room.Bytes) }

func inMargin(drive *wire.Alive) bool { return drive != nil && drive.Room.Bytes < drive.Margin }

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
	}
	if turned || slices.Contains(s.room.NeedMargin(), c.id) {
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
