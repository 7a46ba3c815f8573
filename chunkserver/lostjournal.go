package chunkserver

import (
	"context"
	"errors"
	"fmt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

// A store cannot know two things about a journal on another device: that it was rolled back, and which copysets
// appeared only in its lost records. The leader supplies both.

// errOldLeader keeps a store that has lost its journal from joining a leader that would take it for a complete one.
var errOldLeader = errors.New("this drive has lost its journal, and the leader's version cannot recover it: upgrade the metadata servers")

// journalDevice returns the name of the device that holds the journal, or "" if the journal is on the drive.
func (s *Server) journalDevice() string {
	if s.cfg.JournalDevice == nil {
		return ""
	}
	return s.cfg.JournalDevice()
}

// hasJournalDevice reports whether the journal is assigned to another device than the drive.
func (s *Server) hasJournalDevice() bool { return s.store.JournalStatus().Dir != "" }

// completeLoss gives a gap to each of the copysets that the leader has listed, if the store has lost its journal. It
// must precede the first join.
func (s *Server) completeLoss(ctx context.Context, listed *map[chunk.CopysetID]chunk.Epoch) error {
	if !s.store.LossIncomplete() {
		return nil
	}
	if listed == nil {
		return errOldLeader
	}
	states, err := s.store.CompleteLoss(ctx, *listed)
	if err != nil {
		return fmt.Errorf("record the loss of the journal: %w", err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.found = states
	return nil
}

// handleLostWrites handles the leader's finding that this process has started without acknowledged writes. If the
// journal was on another device, it may have been rolled back alone, while the drive has blocks of the lost writes.
// The result is then an error that ends the process, and the next one treats the journal as lost. Any other
// store only needs a scrub.
func (s *Server) handleLostWrites() error {
	if !s.openedOnDevice {
		return s.scrubAfterLoss()
	}
	if err := s.store.RecordRollback(); err != nil {
		return err
	}
	return fmt.Errorf("%w: its journal device has lost acknowledged writes: restart it to resync its replicas", wire.ErrRolledBack)
}

// countGaps returns the number of replicas that have a gap.
func (s *Server) countGaps() (n int) {
	for _, c := range s.all() {
		if past, _ := c.standing.past(); past.Gap {
			n++
		}
	}
	return n
}
