package chunkserver

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/internal/sleep"
)

const (
	// indexPeriod is the interval between checks for lost index records.
	indexPeriod = 5 * time.Second
	// restorePause is the delay after an attempt at records that no in-sync replica has. A new epoch
	// ends it.
	restorePause = 10 * time.Minute
)

// An attempt is a copyset's last pass over its lost records.
type attempt struct {
	epoch chunk.Epoch
	time  time.Time
}

// restoreRecords restores the lost index records that no request has needed, until the server stops.
func (s *Server) restoreRecords() {
	failed := make(map[chunk.CopysetID]attempt)
	tick := time.NewTicker(indexPeriod)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
		case <-s.recordsLost:
		case <-s.ctx.Done():
			return
		}
		incomplete, _ := s.store.Incomplete() // a store failure stops the server
		for _, id := range incomplete {
			c := s.known(id)
			if c == nil || c.inSyncEpoch() == 0 { // its resync restores them
				continue
			}
			now := attempt{c.inSyncEpoch(), time.Now()}
			if last := failed[id]; last.epoch != now.epoch || now.time.Sub(last.time) > restorePause {
				if errors.Is(c.restoreAll(s.ctx), chunk.ErrDamaged) {
					failed[id] = now
				}
			}
		}
	}
}

// restoreAll restores the chunks of a copyset that have lost records. It continues after one that no
// in-sync replica has.
func (c *copyset) restoreAll(ctx context.Context) (damaged error) {
	s := c.server
	for after := (chunk.Ref{}); ; {
		refs, err := s.store.IncompleteChunks(c.id, after, surveyed)
		if err != nil {
			return err
		}
		if len(refs) == 0 {
			if damaged != nil {
				s.log.Error("cannot restore lost index records", "copyset", c.id, "err", damaged)
			}
			return damaged
		}
		for _, ref := range refs {
			if err := c.restorePaced(ctx, ref); errors.Is(err, chunk.ErrDamaged) {
				damaged = err
			} else if err != nil {
				s.log.Info("restoring index records failed, retrying", "copyset", c.id, "err", err)
				return err
			}
		}
		after = refs[len(refs)-1]
	}
}

// restorePaced restores a chunk, and then yields to clients like a resync of a missing replica.
func (c *copyset) restorePaced(ctx context.Context, ref chunk.Ref) error {
	s := c.server
	done, before := s.pace.pulling(), c.restoredBytes.Load()
	err := c.restore(ctx, ref)
	bytes := int(c.restoredBytes.Load() - before)
	done(bytes)
	if err != nil {
		return err
	}
	return s.pace.pulled(ctx, degraded, bytes, 0)
}

// reclaimSpace frees the blocks of lost records until the server stops. It uses at most a tenth of
// the time. It does not wait for the records to be restored, which needs that space.
func (s *Server) reclaimSpace() {
	for pause := indexPeriod; sleep.For(s.ctx, pause) == nil; {
		began := time.Now()
		incomplete, err := s.store.Incomplete()
		if err == nil && !slices.ContainsFunc(incomplete, s.isLastReplica) {
			err = s.store.Reclaim(s.ctx)
		}
		if err != nil && s.ctx.Err() == nil {
			s.log.Warn("cannot free the blocks of lost index records, retrying", "err", err)
		}
		pause = max(indexPeriod, 9*time.Since(began))
	}
}

// isLastReplica reports whether no other member of a copyset is known to be in sync. The blocks of its
// lost records then stay on the disk, where a recovery service could still find them.
func (s *Server) isLastReplica(id chunk.CopysetID) bool {
	c := s.known(id)
	return c == nil || len(c.inSyncPeers()) == 0
}
