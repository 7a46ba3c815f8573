package coordinator

import (
	"context"
	"testing"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/fsm"
)

func (p *fakePool) fenceRanges(_ context.Context, req wire.FenceRanges) (struct{}, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.rangeFences = append(p.rangeFences, req)
	return struct{}{}, p.rangeFenceErr
}

// nextPass advances the virtual time by one pass, in which the primaries reply with an error or with nil. It checks
// how many copysets receive a range that ends with a volume.
func (r *rig) nextPass(when string, volume chunk.VolumeID, reply error, want int) {
	r.t.Helper()
	r.pool.mu.Lock()
	r.pool.rangeFences, r.pool.rangeFenceErr = nil, reply
	r.pool.mu.Unlock()
	time.Sleep(rangeFencePause)

	r.pool.mu.Lock()
	defer r.pool.mu.Unlock()
	copysets := 0
	for _, req := range r.pool.rangeFences {
		if req.Dead[len(req.Dead)-1].Last == volume {
			copysets += len(req.Epochs)
		}
	}
	if copysets != want {
		r.t.Errorf("%s, %d copysets have received the range, want %d", when, copysets, want)
	}
}

func TestRangeFencePasses(t *testing.T) {
	virtual(t, func(t *testing.T) {
		r := newRig(t)
		c, depose := r.lead()
		first, second := r.makeVolume(c, "/first", 1), r.makeVolume(c, "/second", 1)
		r.do(c, fsm.Delete{User: fsm.Root, Path: "/first", Volume: first, Permanent: true})
		r.await("the purge", r.idle)

		depose()
		c, _ = r.lead()
		time.Sleep(time.Second) // the checks fall between the passes
		r.nextPass("under a new leader", first, nil, poolSize)
		r.nextPass("without a deletion", first, nil, 0)

		r.do(c, fsm.Delete{User: fsm.Root, Path: "/second", Volume: second, Permanent: true})
		r.nextPass("after a deletion", second, chunk.ErrNotReady, poolSize)
		r.nextPass("after a failure", second, nil, poolSize)
	})
}
