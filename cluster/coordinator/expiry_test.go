package coordinator

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/fsm"
)

// abandonClone creates the clone /job, which expires in a second. A gateway opens it, and dies.
func (r *rig) abandonClone(c *Coordinator, disposable bool) {
	r.makeVolume(c, "/v", 0)
	r.do(c, fsm.Clone{User: fsm.Root, Path: "/v", Destination: "/job", Lazy: true, UUID: uuid.New(), Hidden: uuid.New(), ExpiresIn: 1e6, Disposable: disposable})
	gateway := r.greet()
	if err := wire.Ask(r.t.Context(), gateway, wire.KindOpen, wire.Open{Path: "/job"}, nil); err != nil {
		r.t.Fatal(err)
	}
	gateway.Close()
}

// wantCloneAfter lets virtual time pass, and checks whether /job still exists.
func (r *rig) wantCloneAfter(d time.Duration, want bool) {
	r.t.Helper()
	time.Sleep(d)
	err := r.node.ReadLocal(func(s *fsm.State) error {
		_, err := s.Volume(fsm.Root, "/job")
		return err
	})
	if exists := err == nil; exists != want {
		r.t.Fatalf("the clone exists: %v, want %v", exists, want)
	}
}

func TestNextLeaderAwaitsALostClient(t *testing.T) {
	virtual(t, func(t *testing.T) {
		r := newRig(t)
		c, depose := r.lead()
		r.abandonClone(c, false)
		r.wantCloneAfter(30*time.Second, true)

		depose()
		r.lead()
		r.wantCloneAfter(60*time.Second, true)
		r.wantCloneAfter(30*time.Second, false)
	})
}

func TestNextLeaderFencesADisposableClone(t *testing.T) {
	virtual(t, func(t *testing.T) {
		r := newRig(t)
		c, depose := r.lead()
		var fencesWork atomic.Bool
		r.pool.onSubmit(func(_ context.Context, op chunk.Op) error {
			if op.Kind == chunk.OpFence && !fencesWork.Load() {
				return chunk.ErrInvalid
			}
			return nil
		})
		r.abandonClone(c, true)
		r.wantCloneAfter(25*time.Second, true)

		depose()
		fencesWork.Store(true)
		r.lead()
		r.wantCloneAfter(25*time.Second, false)
	})
}
