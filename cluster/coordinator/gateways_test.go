package coordinator

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/cluster/lease"
	"github.com/localsnap/localsnap/fsm"
)

// A copyset that waits holds up the volumes that can have chunks there. The others of a
// gateway that is gone are attached elsewhere. And the first are, too, when it goes on.
func TestWaitingCopysetHoldsUpItsVolumes(t *testing.T) {
	virtual(t, func(t *testing.T) {
		r := newRig(t)
		c, _ := r.lead()
		const waiting = chunk.CopysetID(7)
		r.pool.let(waiting, false)
		lost, next := r.gateway("lost"), r.gateway("next")
		var there, elsewhere []string // volumes with a chunk in that copyset, and without
		ids := make(map[string]chunk.VolumeID)
		for i := 0; len(there) < 2 || len(elsewhere) < 2; i++ {
			path := fmt.Sprint("/v", i)
			ids[path] = r.makeVolume(c, path, 0)
			volumes := &elsewhere
			for index := range uint32((1 << 30) / chunk.Size) {
				if chunk.Locate(ids[path], index, poolSize) == waiting {
					volumes = &there
				}
			}
			*volumes = append(*volumes, path)
			lost.write(t, path)
		}
		lost.conn.Close()
		r.forgetGateway(c, "lost")

		for _, path := range elsewhere {
			next.write(t, path)
		}
		err := wire.Ask(t.Context(), next.conn, wire.KindOpen, wire.Open{Path: there[0]}, new(wire.Opened))
		if !errors.Is(err, wire.ErrOccupied) || !strings.Contains(err.Error(), "not up") || strings.Contains(err.Error(), "elsewhere") {
			t.Errorf("while a copyset waits, the volume is refused with %v", err)
		}
		for _, path := range there {
			err := r.node.ReadLocal(func(s *fsm.State) error {
				if a, ok := s.Writer(ids[path]); !ok || a.Gateway != "lost" {
					t.Errorf("%s: the writer is %+v, though copyset %d has not refused the last one", path, a, waiting)
				}
				return nil
			})
			if err != nil {
				t.Fatal(err)
			}
		}
		r.pool.let(waiting, true)
		for _, path := range there {
			next.write(t, path)
		}
		r.pool.mu.Lock()
		defer r.pool.mu.Unlock()
		for path, id := range ids {
			for index := range uint32((1 << 30) / chunk.Size) {
				if at := chunk.Locate(id, index, poolSize); r.pool.fences[fencing{id, at}] == 0 {
					t.Errorf("%s: copyset %d has chunk %d, and doesn't refuse the last writer", path, at, index)
				}
			}
		}
	})
}

// forgetGateway lets it be long ago that a gateway was heard of, which is connected no more.
func (r *rig) forgetGateway(c *Coordinator, name string) {
	r.t.Helper()
	l, err := c.current()
	if err != nil {
		r.t.Fatal(err)
	}
	r.await("the end of the gateway's connection", func() bool {
		gs := l.gateways
		gs.mu.Lock()
		defer gs.mu.Unlock()
		for run, g := range gs.runs {
			if g.Name == name && g.conn == nil {
				gs.silence(run, lease.Writer+time.Second)
				return true
			}
		}
		return false
	})
}

// silence lets a run have been silent for so long. mu must be held.
func (gs *gateways) silence(run uuid.UUID, d time.Duration) {
	gs.lessor.Since = time.Now().Add(-d)
	gs.lessor.Hear(gs.lessor.Since, run)
}

// A gateway that does not answer when readers of deleted snapshots are to end holds up
// the end of no other attachment.
func TestAttachmentsEndByThemselves(t *testing.T) {
	virtual(t, func(t *testing.T) {
		r := newRig(t)
		c, _ := r.lead()
		slow, quick := r.gateway("slow"), r.gateway("quick")
		defer slow.stand()()
		for i, g := range []*fakeGateway{slow, slow, slow, slow, slow, quick} {
			path := fmt.Sprint("/v", i)
			r.makeVolume(c, path, 0)
			r.do(c, fsm.CreateSnapshot{User: fsm.Root, Path: path, Name: "s", UUID: uuid.New()})
			if err := wire.Ask(t.Context(), g.conn, wire.KindOpen, wire.Open{Path: path, Snapshot: "s", ReadOnly: true}, nil); err != nil {
				t.Fatal(err)
			}
		}
		for i := range 6 {
			r.do(c, fsm.DeleteSnapshot{User: fsm.Root, Path: fmt.Sprint("/v", i), Name: "s"})
		}
		r.await("the end of the reader at the gateway that answers", func() (ended bool) {
			r.node.ReadLocal(func(s *fsm.State) error {
				ended = !slices.ContainsFunc(s.Attachments(), func(a fsm.Attachment) bool { return a.Gateway == quick.name })
				return nil
			})
			return ended
		})
	})
}

// Gateways that ask at the same time which attachments they have all learn of what they were given
// before.
func TestRollHasWhatWasGivenBefore(t *testing.T) {
	virtual(t, func(t *testing.T) {
		r := newRig(t)
		c, _ := r.lead()
		l, err := c.current()
		if err != nil {
			t.Fatal(err)
		}
		var asking sync.WaitGroup
		for i := range 20 {
			run, path := uuid.New(), fmt.Sprint("/v", i)
			r.makeVolume(c, path, 0)
			asking.Go(func() {
				for range 10 {
					given, err := r.node.Apply(t.Context(), fsm.Attach{Path: path, ReadOnly: true, Gateway: "g", Session: run})
					if err != nil {
						t.Error(err)
						return
					}
					id := given.(fsm.Grant).Attachment.ID
					if held, err := l.gateways.attachments(run); err != nil || !slices.Contains(held, id) {
						t.Errorf("attachment %d is not among %v, error %v", id, held, err)
					}
				}
			})
		}
		asking.Wait()
	})
}
