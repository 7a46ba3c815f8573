package coordinator

import (
	"sync/atomic"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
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

// A cluster without drives can still flatten and delete its empty volumes.
func TestNoRecordWithoutAPool(t *testing.T) {
	t.Parallel()
	if err := new(chunkservers).storeLivenessInAny(t.Context(), chunk.CopysetRange{}, chunk.Liveness{Volume: 1, Flattened: true}); err != nil {
		t.Error(err)
	}
}
