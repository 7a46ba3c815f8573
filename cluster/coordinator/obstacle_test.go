package coordinator

import (
	"errors"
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
		if err := <-result; err != nil {
			t.Error(err)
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
		if refusal, ok := errors.AsType[*fsm.Error](<-result); !ok || refusal.Kind != fsm.BadStatus {
			t.Errorf("the deletion of a replaced volume returned %v", refusal)
		}
	})
}
