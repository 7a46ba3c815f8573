package coordinator

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/testkit/tier"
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

func TestManyClonesExpireAtOnce(t *testing.T) {
	tier.Full(t)
	virtual(t, func(t *testing.T) {
		r := newRig(t)
		c, _ := r.lead()
		r.makeVolume(c, "/v", 0)
		r.do(c, fsm.CreateSnapshot{User: fsm.Root, Path: "/v", Name: "s", UUID: uuid.New()})
		clone := func(path string) {
			r.do(c, fsm.Clone{User: fsm.Root, Path: "/v", Name: "s", Destination: path, Lazy: true, UUID: uuid.New(), ExpiresIn: 60e6})
		}
		const postponed, others = 1100, 1100
		for i := range postponed {
			clone(fmt.Sprint("/kept", i))
			r.do(c, fsm.CreateSnapshot{User: fsm.Root, Path: fmt.Sprint("/kept", i), Name: "s", UUID: uuid.New()})
		}
		for i := range others {
			clone(fmt.Sprint("/other", i))
		}
		clone("/job")

		r.wantCloneAfter(72*time.Second, false)
		applied := func() (index uint64) {
			_ = r.node.ReadLocal(func(s *fsm.State) error { index = s.Last().Index; return nil })
			return index
		}
		before := applied()
		<-time.After(time.Minute)
		if commands := applied() - before; commands > 20 {
			t.Errorf("the postponed clones cause %d commands in a minute", commands)
		}
	})
}
