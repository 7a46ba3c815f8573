package chunkserver

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/sleep"
	"github.com/localsnap/localsnap/chunkserver/store"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

// repairTimeout bounds the search for an intact copy of a block on the peers.
const repairTimeout = 10 * time.Second

// indexPeriod is the interval between checks for lost index records.
const indexPeriod = 5 * time.Second

// watchIndex polls for replicas that have lost index records, until the server stops. The heartbeat
// reports them, and the leader then starts their resync.
func (s *Server) watchIndex() {
	for sleep.For(s.ctx, indexPeriod) == nil {
		if incomplete, err := s.store.Incomplete(); err == nil { // a store failure stops the server
			s.incomplete.Store(&incomplete)
		}
	}
}

// block reads a block for a peer whose own copy is corrupt.
func (s *Server) block(_ context.Context, req wire.Block) ([]byte, error) {
	return s.store.Block(req.Part.Ref, req.Part.Seq, int(req.Part.Part)*chunk.PartBlocks+int(req.Block))
}

// repair restores a corrupt block from a peer. Any peer will do, whatever its role or LSN, because
// the store accepts only content that matches its own checksum. All peers are queried in parallel,
// so that a stalled one cannot use up the timeout.
func (s *Server) repair(ctx context.Context, d *store.DamageError) error {
	req := wire.Block{
		Part:  chunk.Part{Ref: d.Ref, Seq: d.Seq, Part: uint8(d.Block / chunk.PartBlocks)},
		Block: uint8(d.Block % chunk.PartBlocks),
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
	failures := []error{d}
	for range peers {
		a := <-answers
		if a.err == nil {
			a.err = s.store.Repair(d.Ref, d.Seq, d.Block, a.content)
		}
		if a.err == nil {
			s.repairs.Add(1)
			return nil
		}
		failures = append(failures, fmt.Errorf("from chunkserver %d: %w", a.id, a.err))
	}
	s.failures.Add(1)
	return errors.Join(failures...)
}

// withRepair calls read, and retries after repairing each corrupt block that it reports.
func (s *Server) withRepair(ctx context.Context, read func() error) error {
	for {
		err := read()
		var damage *store.DamageError
		if !errors.As(err, &damage) {
			return err
		}
		if err := s.repair(ctx, damage); err != nil {
			s.log.Error("cannot repair a corrupt block", "err", err)
			return fmt.Errorf("%w, and no peer has an intact replica", damage)
		}
	}
}

// repairFinding repairs a block that the scrubber found corrupt.
func (s *Server) repairFinding(f store.Finding) {
	if f.Ref.Volume == 0 || f.Block < 0 {
		return
	}
	if err := s.repair(s.ctx, &store.DamageError{Ref: f.Ref, Seq: f.Seq, Block: f.Block}); err != nil {
		s.log.Error("cannot repair a corrupt block", "err", err)
	}
}
