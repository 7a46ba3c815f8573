package coordinator

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/fsm"
)

// A hang keeps the first request unanswered, as a primary with a hanging drive does.
type hang struct{ began atomic.Bool }

func (h *hang) once(ctx context.Context) error {
	if h.began.Swap(true) {
		return nil
	}
	<-ctx.Done()
	return ctx.Err()
}

// failOver gives each copyset another primary.
func (r *rig) failOver(l *leader) {
	r.t.Helper()
	var configs []chunk.Copyset
	r.node.ReadLocal(func(s *fsm.State) error {
		configs = slices.Clone(s.AllCopysets())
		return nil
	})

	for i, config := range configs {
		other := slices.IndexFunc(config.Members, func(m chunk.Member) bool { return m.Chunkserver != config.Primary })
		configs[i].Primary = config.Members[other].Chunkserver
		configs[i].Epoch++
	}
	if err := l.reconciler.commit(r.t.Context(), configs); err != nil {
		r.t.Fatal(err)
	}
}

// Work that waits for a hanging primary continues at the failover, and not only when its call times out.
func TestCallsEndAtFailover(t *testing.T) {
	type starter func(*rig, *Coordinator, chunk.VolumeID) (done func() bool)

	for name, start := range map[string]starter{
		"purge": func(r *rig, c *Coordinator, _ chunk.VolumeID) func() bool {
			r.makeGarbage(c, "/disk")
			return r.idle
		},
		"flatten": func(r *rig, c *Coordinator, _ chunk.VolumeID) func() bool {
			r.cloneAndFlatten(c, "/disk", "/clone")
			return r.idle
		},
		"diff": func(r *rig, c *Coordinator, id chunk.VolumeID) func() bool {
			var answered atomic.Bool
			go func() {
				_, err := c.Diff(r.t.Context(), id, chunk.NewView(id, chunk.NewLineage(), nil), nil, 0, 1)
				answered.Store(errors.Is(err, chunk.ErrInvalid))
			}()
			return answered.Load
		},
	} {
		t.Run(name, func(t *testing.T) {
			virtual(t, func(t *testing.T) {
				var h hang
				r := newRig(t)
				r.pool.onSubmit(func(ctx context.Context, _ chunk.Op) error { return h.once(ctx) })
				r.pool.diff = func(ctx context.Context) error { return errors.Join(h.once(ctx), chunk.ErrInvalid) }
				c, _ := r.lead()
				l, err := c.current()
				if err != nil {
					t.Fatal(err)
				}

				done := start(r, c, r.makeVolume(c, "/disk", 1))
				r.await("the call that hangs", h.began.Load)
				time.Sleep(callTimeout / 5)
				if done() {
					t.Fatal("the work has ended without its primary")
				}

				r.failOver(l)
				time.Sleep(callTimeout / 5)
				if !done() {
					t.Error("the work still waits for the former primary")
				}
			})
		})
	}
}
