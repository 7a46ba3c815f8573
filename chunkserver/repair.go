package chunkserver

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

// repairTimeout bounds the search for an intact copy of a block on the peers.
const repairTimeout = 10 * time.Second

// block reads a block for a peer whose own copy is corrupt.
func (s *Server) block(_ context.Context, req wire.Block) ([]byte, error) {
	block := int(req.Part.Part)*chunk.PartBlocks + int(req.Block)
	content, err := s.store.Block(req.Part.Ref, req.Part.Seq, block)
	if req.Sum == 0 || err == nil && chunk.Checksum(content) == req.Sum {
		return content, err
	}
	if found, failure := s.store.Find(req.Copyset, req.Part.Ref, block, req.Sum); found != nil || failure != nil {
		return found, failure
	}
	return content, err
}

// repair restores a corrupt block from a peer. Any peer will do, whatever its role or LSN, because
// the store accepts only content that matches its own checksum. All peers are queried in parallel,
// so that a stalled one cannot use up the timeout. The error is [chunk.ErrDamaged] only if all in-sync
// members have replied.
func (s *Server) repair(ctx context.Context, d *store.DamageError) error {
	req := wire.Block{
		Part:  chunk.Part{Ref: d.Ref, Seq: d.Seq, Part: uint8(d.Block / chunk.PartBlocks)},
		Block: uint8(d.Block % chunk.PartBlocks),
	}
	c := s.copysetOf(d.Ref)
	unanswered := make(map[chunk.ChunkserverID]bool)
	if c != nil {
		req.Copyset, req.Sum = c.id, s.store.Sum(chunk.LayerID{Ref: d.Ref, Seq: d.Seq}, d.Block)
		for _, id := range c.inSyncPeers() {
			unanswered[id] = true
		}
	}
	type answer struct {
		id      chunk.ChunkserverID
		content []byte
		err     error
	}
	peers := s.connected()
	answers := make(chan answer, len(peers))
	var asking sync.WaitGroup
	defer asking.Wait()
	ctx, cancel := context.WithTimeout(ctx, repairTimeout)
	defer cancel()
	for id, conn := range peers {
		asking.Go(func() {
			a := answer{id: id}
			a.err = wire.Ask(ctx, conn, wire.KindBlock, req, &a.content)
			answers <- a
		})
	}
	var failures []error
	differs := false // an in-sync replica has another version of the block
	for range peers {
		a := <-answers
		if a.err == nil {
			a.err = s.store.Repair(d.Ref, d.Seq, d.Block, a.content)
		}
		if a.err == nil {
			s.repairs.Add(1)
			return nil
		}
		differs = differs || unanswered[a.id] && errors.Is(a.err, chunk.ErrInvalid)
		if errors.Is(a.err, chunk.ErrDamaged) || errors.Is(a.err, chunk.ErrInvalid) {
			delete(unanswered, a.id)
		}
		failures = append(failures, fmt.Errorf("from chunkserver %d: %w", a.id, a.err))
	}
	if differs && c.inSyncEpoch() != 0 {
		if repaired, err := c.repairPart(ctx, req); repaired || err != nil {
			return err
		}
	}
	s.failures.Add(1)
	s.log.Error("cannot repair a corrupt block", "err", errors.Join(d, errors.Join(failures...)))
	if len(unanswered) > 0 {
		return fmt.Errorf("%w: %v, and an in-sync replica has not replied", chunk.ErrNotReady, d)
	}
	return fmt.Errorf("%w, and no peer has an intact replica", d)
}

// repairPart gives a corrupt block the state that it has on the in-sync members, and reports whether it
// is readable afterward.
func (c *copyset) repairPart(ctx context.Context, b wire.Block) (repaired bool, err error) {
	err = c.restoreWith(ctx, b.Part.Ref, func(r *restoration) error { return r.copyReadable(ctx, b.Part) })
	if err != nil {
		return false, fmt.Errorf("%w: copy %v from an in-sync replica: %v", chunk.ErrNotReady, b.Part, err)
	}
	gaps, err := c.server.store.Gaps(b.Part)
	return gaps.Corrupt>>b.Block&1 == 0, err
}

// copysetOf returns the copyset of a chunk that the store holds, or nil.
func (s *Server) copysetOf(ref chunk.Ref) *copyset {
	lost, err := s.store.Lost(ref)
	if err != nil {
		return nil
	}
	return s.known(lost.Copyset)
}

// inSyncPeers returns the other in-sync members.
func (c *copyset) inSyncPeers() (ids []chunk.ChunkserverID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, m := range c.core.Config().Members {
		if m.State == chunk.InSync && m.Chunkserver != c.server.id {
			ids = append(ids, m.Chunkserver)
		}
	}
	return ids
}

// withRepair calls read, and retries after repairing each corrupt block and restoring each lost index
// record that it reports.
func (s *Server) withRepair(ctx context.Context, read func() error) error {
	return s.continueRepair(ctx, make(repairOutcomes), read)
}

// repairOutcomes has the error to return for each damage whose repair was attempted. A read returns that
// error only if it meets the same damage again. It may succeed although the repair has failed, because a
// write has replaced the block meanwhile, or because the restored part of the chunk is all that the read
// needs.
type repairOutcomes map[store.DamageError]error

// lostRecordsOf returns the key for the lost records of a chunk.
func lostRecordsOf(ref chunk.Ref) store.DamageError { return store.DamageError{Ref: ref, Block: -1} }

// continueRepair is withRepair for one of several reads, which share their attempts.
func (s *Server) continueRepair(ctx context.Context, outcomes repairOutcomes, read func() error) error {
	for {
		err := read()
		damage, isBlock := errors.AsType[*store.DamageError](err)
		if lost, ok := lostRecord(err); ok {
			damage = new(lostRecordsOf(lost.Ref))
		} else if !isBlock {
			return err
		}
		if outcome := outcomes[*damage]; outcome != nil {
			return outcome
		}
		if isBlock {
			err = s.repair(ctx, damage)
		} else if c := s.copysetOf(damage.Ref); c != nil {
			err = c.restore(ctx, damage.Ref)
		}
		outcomes[*damage] = cmp.Or(err, errDamagedAgain)
	}
}

var errDamagedAgain = fmt.Errorf("%w: the same place is corrupt again after its repair", chunk.ErrNotReady)

// repairFinding repairs what the store has found corrupt in the background.
func (s *Server) repairFinding(f store.Finding) {
	switch {
	case f.Ref.Volume == 0:
	case f.Block >= 0 && !s.opened.Load(): // the store retries
	case f.Block >= 0:
		_ = s.repair(s.ctx, &store.DamageError{Ref: f.Ref, Seq: f.Seq, Block: f.Block}) // the store retries
	default:
		select {
		case s.recordsLost <- struct{}{}:
		default:
		}
	}
}
