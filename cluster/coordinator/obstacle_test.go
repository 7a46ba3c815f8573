package coordinator

import (
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/localsnap/localsnap/fsm"
)

// obstructedDeletion opens a new volume /v, and begins to delete it. It returns while that deletion waits.
func obstructedDeletion(r *rig, c *Coordinator) (attachment uint64, result <-chan error) {
	r.makeVolume(c, "/v", 1)
	attachment = r.gateway("g").write(r.t, "/v")

	done := make(chan error, 1)
	go func() {
		_, err := c.Do(r.t.Context(), fsm.Delete{User: fsm.Root, Path: "/v"})
		done <- err
	}()
	time.Sleep(obstaclePatience/2 + time.Microsecond) // between two of its checks
	return attachment, done
}

func TestDeletionWaitsForDisconnect(t *testing.T) {
	virtual(t, func(t *testing.T) {
		r := newRig(t)
		c, _ := r.lead()
		attachment, result := obstructedDeletion(r, c)

		r.do(c, fsm.Detach{Attachment: attachment})
		detached := time.Now()
		if err := <-result; err != nil {
			t.Error(err)
		}
		if waited := time.Since(detached); waited > obstaclePatience/10 {
			t.Errorf("the deletion waited for %v after the disconnect", waited)
		}
	})
}

// Deletions of open volumes must not occupy all of the API's slots.
func TestWaitingDeletionsAreBounded(t *testing.T) {
	virtual(t, func(t *testing.T) {
		r := newRig(t)
		c, _ := r.lead()
		r.makeVolume(c, "/v", 1)
		r.gateway("g").write(t, "/v")
		const free = 2
		l, _ := c.current()
		l.obstructed.Add(maxObstructed - free)

		for round := range 2 {
			var waited atomic.Int32
			var callers sync.WaitGroup
			for range free + 1 {
				callers.Go(func() {
					start := time.Now()
					if _, err := c.Do(t.Context(), fsm.Delete{User: fsm.Root, Path: "/v"}); err == nil {
						t.Error("an open volume was deleted")
					}
					if time.Since(start) >= obstaclePatience {
						waited.Add(1)
					}
				})
			}
			callers.Wait()

			if n := waited.Load(); n != free {
				t.Errorf("in round %d, %d deletions waited, want %d", round, n, free)
			}
		}
	})
}

func TestLastingObstacleRefusesDeletion(t *testing.T) {
	virtual(t, func(t *testing.T) {
		r := newRig(t)
		c, _ := r.lead()
		_, result := obstructedDeletion(r, c)

		start := time.Now()
		if refusal, ok := errors.AsType[*fsm.Error](<-result); !ok || refusal.Kind != fsm.Occupied {
			t.Errorf("the deletion of an open volume returned %v", refusal)
		}
		if waited := time.Since(start); waited > obstaclePatience {
			t.Errorf("the refusal took another %v", waited)
		}
	})
}

func TestWaitingDeletionSparesNextVolume(t *testing.T) {
	virtual(t, func(t *testing.T) {
		r := newRig(t)
		c, _ := r.lead()
		attachment, result := obstructedDeletion(r, c)

		r.do(c, fsm.Detach{Attachment: attachment}, fsm.Rename{User: fsm.Root, Path: "/v", Destination: "/old"})
		r.makeVolume(c, "/v", 1)
		if err := <-result; err != nil {
			t.Errorf("the deletion returned %v, although its path was vacant meanwhile", err)
		}

		for _, path := range []string{"/v", "/old"} {
			if _, err := c.Do(t.Context(), fsm.Rename{User: fsm.Root, Path: path, Destination: path}); err != nil {
				t.Errorf("%s is gone: %v", path, err)
			}
		}
	})
}
