package coordinator

import (
	"errors"
	"sync"
	"testing"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/fsm"
)

// A caller that asks a leader that yields learns that nothing was done, and can ask the next
// one.
func TestNoDoubtWhenTheLeaderYields(t *testing.T) {
	virtual(t, func(t *testing.T) {
		r := newRig(t)
		c, _ := r.lead()
		var asking sync.WaitGroup
		for range 50 {
			asking.Go(func() {
				for {
					_, err := c.Do(t.Context(), fsm.CreateSnapshot{User: fsm.Root, Path: "/none", Name: "s", UUID: uuid.New()})
					if errors.Is(err, cluster.ErrNotLeader) {
						return
					}
					if !refused(err, fsm.NotExist) {
						t.Error(err)
						return
					}
				}
			})
		}
		r.node.Yield()
		asking.Wait()
	})
}
