package coordinator

import (
	"context"
	"sync/atomic"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/liveness"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

// onRecord replaces record.
func (p *fakePool) onRecord(fn func(wire.StoreLiveness) error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.record = fn
}

// The first leader ends while it tries to store the record. The next one stores it, and purges only then.
func TestPurgeWaitsForItsRecord(t *testing.T) {
	virtual(t, func(t *testing.T) {
		r := newRig(t)
		c, depose := r.lead()
		id := r.makeVolume(c, "/v", 4)
		var refusals atomic.Int32
		r.pool.onRecord(func(wire.StoreLiveness) error {
			refusals.Add(1)
			return chunk.ErrNotReady
		})

		r.makeGarbage(c, "/v")
		r.await("several attempts to store the record", func() bool { return refusals.Load() > 20 })
		depose()
		if n := r.pool.count(id); n != 0 {
			t.Fatalf("%d chunks were purged without a record", n)
		}

		r.pool.onRecord(func(q wire.StoreLiveness) error {
			if q.Record.Volume != id || len(q.Record.Dead) != 1 {
				t.Errorf("the record lacks the deleted snapshot: %+v", q.Record)
			}
			return nil
		})
		r.lead()
		r.await("the purge", r.idle)
		if n := r.pool.count(id); n != 4 {
			t.Errorf("%d of 4 chunks were purged", n)
		}
	})
}

// A primary of the previous release rejects the request for a whole record.
func TestPreviousPrimaryGetsRecordAsTokens(t *testing.T) {
	virtual(t, func(t *testing.T) {
		r := newRig(t)
		c, _ := r.lead()
		id := r.makeVolume(c, "/v", 1)
		r.pool.onRecord(func(wire.StoreLiveness) error { return chunk.ErrInvalid })
		r.pool.onSubmit(func(_ context.Context, op chunk.Op) error {
			if op.Kind != chunk.OpPurge {
				return nil
			}
			if dead := r.pool.records().Of(id).Dead; len(dead) != 1 {
				t.Errorf("the purge begins while the dead ranges are %v", dead)
			}
			return nil
		})

		r.makeGarbage(c, "/v")
		r.await("the purge", r.idle)
		if r.pool.count(id) == 0 {
			t.Error("nothing was purged")
		}
	})
}

// records returns the liveness records that were submitted as single tokens.
func (p *fakePool) records() liveness.Records {
	p.mu.Lock()
	defer p.mu.Unlock()

	tokens := make(liveness.Tokens)
	for _, op := range p.ops {
		if op.Kind == chunk.OpFence {
			tokens[op.Ref.Volume] = op.Token
		}
	}
	return liveness.Decode(tokens)
}

// A cluster without drives can still flatten and delete its empty volumes.
func TestNoRecordWithoutAPool(t *testing.T) {
	t.Parallel()
	if err := new(chunkservers).storeLivenessInAny(t.Context(), chunk.CopysetRange{}, chunk.Liveness{Volume: 1, Flattened: true}); err != nil {
		t.Error(err)
	}
}
