package store

import (
	"errors"
	"fmt"

	"github.com/localsnap/localsnap/chunkserver/store/files"
)

func (s *legacy) checkpoint(last bool) error {
	backlog := s.journal.Backlog()
	s.applying.Lock()
	c, layers := s.capture(last, false), s.layers.Unsaved()
	s.applying.Unlock()
	c.used, c.saveLayers = layers.Used, layers.Save
	s.light.Store(s.files.Dirty() == 0)
	if err := s.files.Sync(); err != nil {
		return err
	}
	if err := s.commit(c, backlog, func() { s.layers.Saved(layers) }); err != nil {
		return err
	}
	s.slots.Saved(layers.Left(), c.sent)
	if layers.Parted() {
		s.freePending.Store(true)
	}
	return errors.Join(s.free(layers.Needless(), c.sent), s.emptySlots())
}

func (s *legacy) pressure() (due, full bool) { return s.files.Dirty() > s.opts.OpenFiles/2, false }

func (s *legacy) hasNeedless(ticks int) bool {
	left := s.layers.Left() > 0 && (s.files.Dirty() == 0 || ticks >= slotFreeTicks)
	return left || s.layers.HasNeedless() || s.files.HasParted() || s.slots.HasNeedless() || s.freePending.Load()
}

func (s *legacy) restore(saved *capture) error { return s.layers.Restore(saved.used) }

func (s *legacy) recover(_ *capture, replay func() error) error {
	// If the directory was removed, its blocks are repaired like those of any missing layer file.
	if err := errors.Join(s.fs.Mkdir(files.Dir), s.fs.SyncDir(".")); err != nil {
		return err
	}
	if err := errors.Join(s.files.Settle(), s.discardConversion()); err != nil {
		return fmt.Errorf("recover layer files: %w", err)
	}
	end, err := s.openSlots()
	if err != nil {
		return err
	}
	if err := replay(); err != nil {
		return err
	}
	s.restoreSlots(end)
	s.claims.slots.Store(0) // replay has applied slot writes that this process did not claim
	return nil
}
