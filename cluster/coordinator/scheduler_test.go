package coordinator

import (
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/fsm"
)

// How long a volume stays in the recycle bin is counted from its deletion, not from the
// latest tick of the state's clock.
func TestDeletionHasItsTime(t *testing.T) {
	virtual(t, func(t *testing.T) {
		r := newRig(t)
		c, _ := r.lead()
		r.makeVolume(c, "/v", 1)
		shown := func() (clock, deleted uint64) {
			r.node.ReadLocal(func(s *fsm.State) error {
				clock = s.Clock()
				deleted, _ = s.OldestTrash()
				return nil
			})
			return clock, deleted
		}
		l, err := c.current()
		if err != nil {
			t.Fatal(err)
		}
		r.await("time to pass", func() bool { clock, _ := shown(); return l.chunkservers.clock() > clock+1000 })
		before := l.chunkservers.clock()
		r.do(c, fsm.Delete{User: fsm.Root, Path: "/v"})
		if _, deleted := shown(); deleted < before {
			t.Errorf("deleted at %d, at %d at the earliest", deleted, before)
		}
	})
}

// A volume whose writer leaves garbage that no command announces is purged all the
// same, but not again and again, across leader changes.
func TestErodingVolumesAreSwept(t *testing.T) {
	virtual(t, func(t *testing.T) {
		r := newRig(t)
		c, depose := r.lead()
		const chunks = 3
		id := r.makeVolume(c, "/v", chunks)
		r.do(c,
			fsm.CreateSnapshot{User: fsm.Root, Path: "/v", Name: "s", UUID: uuid.New()},
			fsm.DeleteSnapshot{User: fsm.Root, Path: "/v", Name: "s"},
		)
		r.await("the snapshot's end", r.idle)
		before := r.pool.count(id)
		// A gateway that never calls loses its attachment after some time.
		swept := func() (time uint64) {
			eroding := false
			r.node.ReadLocal(func(s *fsm.State) error {
				time, eroding = s.Swept()
				return nil
			})
			if !eroding {
				if _, err := r.node.Apply(t.Context(), fsm.Attach{Path: "/v", Gateway: "test", Session: uuid.New()}); err != nil {
					t.Fatal(err)
				}
			}
			return time
		}
		r.await("a sweep", func() bool { return swept() != 0 && r.idle() && r.pool.count(id) >= before+chunks })
		first := swept()
		for range 2 {
			l, err := c.current()
			if err != nil {
				t.Fatal(err)
			}
			if err := l.scheduler.sweep(t.Context()); err != nil {
				t.Error(err)
			}
			if swept() != first {
				t.Error("swept again at once")
			}
			depose()
			c, depose = r.lead()
		}
		later := fsm.Tick{Clock: first + uint64(sweepPeriod.Microseconds())}
		if _, err := r.node.Apply(t.Context(), later); err != nil {
			t.Fatal(err)
		}
		r.await("the next sweep", func() bool { return swept() > first })

		second := swept()
		if _, err := r.node.Apply(t.Context(), fsm.Tick{Clock: second + uint64(urgentSweepPeriod.Microseconds())}); err != nil {
			t.Fatal(err)
		}
		r.await("an early sweep for a drive in its margin", func() bool {
			if l, err := c.current(); err == nil {
				l.chunkservers.mu.Lock()
				for _, session := range l.chunkservers.fleet.Sessions() {
					session.Sign.Margin = session.Sign.Free + 1
				}
				l.chunkservers.mu.Unlock()
			}
			return swept() > second
		})
		if waited := time.Duration(swept()-second) * time.Microsecond; waited >= sweepPeriod {
			t.Errorf("the sweep came only after %v", waited)
		}
	})
}
