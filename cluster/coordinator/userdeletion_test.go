package coordinator

import (
	"flag"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

var largeUser = flag.Int("large-user", 0, "measure the deletion of a user with this many volumes")

// addTenant gives ann an image, and some clones of it that are reserved for disks.
func (r *rig) addTenant(c *Coordinator, clones int) (image uuid.UUID) {
	image = uuid.New()
	r.pool.fill(r.do(c, fsm.CreateVolume{User: "ann", Path: "/gold", Size: 1 << 30}).(fsm.Volume).ID, 4)
	r.do(c, fsm.CreateSnapshot{User: "ann", Path: "/gold", Name: "v1", UUID: image}, fsm.ShareSnapshot{User: "ann", UUID: image, All: true})

	const workers = 50
	var creating sync.WaitGroup
	for worker := range workers {
		creating.Go(func() {
			for i := worker; i < clones; i += workers {
				path := fmt.Sprint("/v", i)
				r.do(c, fsm.Clone{User: "ann", Snapshot: image, Destination: path, Lazy: true, UUID: uuid.New()},
					fsm.Reserve{User: "ann", Path: path, Machine: "m", Device: path, UUID: uuid.New()})
			}
		})
	}
	creating.Wait()
	return image
}

func (r *rig) deletionOfAnn() (d fsm.UserDeletion) {
	r.node.ReadLocal(func(s *fsm.State) error {
		a, err := s.Account("ann")
		d = a.Deletion
		return err
	})
	return d
}

func TestNextLeaderContinuesTheDeletionOfAUser(t *testing.T) {
	tier.Full(t)
	virtual(t, func(t *testing.T) {
		r := newRig(t)
		c, depose := r.lead()
		image := r.addTenant(c, 200)
		guest := r.do(c, fsm.Clone{User: "bob", Snapshot: image, Destination: "/guest", Lazy: true, UUID: uuid.New()}).(fsm.Task).Volume

		// The first leader ends during the fencing, and the second one during the purge.
		depose()
		if _, err := r.node.Apply(t.Context(), fsm.DeleteUser{User: "ann"}); err != nil || r.deletionOfAnn().Stage != fsm.StageFencing {
			t.Fatalf("%+v, %v", r.deletionOfAnn(), err)
		}
		c, depose = r.lead()
		r.await("the fencing", func() bool { return r.deletionOfAnn().Stage == fsm.StageWaiting })
		r.do(c, fsm.ProtectVolume{Path: "/v7", Protect: true}, fsm.Tick{Clock: r.deletionOfAnn().PurgeAt})
		r.await("the purge", func() bool { return r.deletionOfAnn().Stage == fsm.StagePurging })
		depose()

		c, _ = r.lead()
		r.do(c, fsm.ProtectVolume{Path: "/v7"})
		r.await("a free name", func() bool { return r.deletionOfAnn().Stage == 0 && r.idle() })
		chunks, _ := r.pool.list(t.Context(), wire.Chunks{Volumes: []chunk.VolumeID{guest}})
		r.node.ReadLocal(func(s *fsm.State) error {
			v, err := s.VolumeByID(guest)
			if left := len(s.Roots()); err != nil || v.Status() != fsm.VolumeDone || left != 1 || len(chunks) != 4 {
				t.Errorf("%d volumes remain; the guest's clone has %d chunks: %+v, %v", left, len(chunks), v, err)
			}
			return nil
		})
	})
}

// TestDeletionOfLargeUser measures in real time how long the deletion delays another user's changes.
func TestDeletionOfLargeUser(t *testing.T) {
	if *largeUser == 0 {
		t.Skip("set -large-user")
	}
	r := newRig(t)
	c, _ := r.lead()
	r.addTenant(c, *largeUser)
	r.do(c, fsm.CreateVolume{User: "bob", Path: "/other", Size: 1 << 30})

	measure := func(what string, begin fsm.Command, done func() bool) {
		began, requests := time.Now(), 0
		r.do(c, begin)
		slowest := time.Since(began)
		for ; !done(); requests++ {
			sent := time.Now()
			r.do(c, fsm.LabelVolume{User: "bob", Path: "/other", Label: fmt.Sprint(requests)})
			slowest = max(slowest, time.Since(sent))
			time.Sleep(5 * time.Millisecond)
		}

		t.Logf("%s took %v; the slowest of %d requests took %v", what, time.Since(began), requests, slowest)
		if slowest > 300*time.Millisecond {
			t.Errorf("%s has held up a request", what)
		}
	}
	measure("the fencing", fsm.DeleteUser{User: "ann"}, func() bool { return r.deletionOfAnn().Stage == fsm.StageWaiting })
	measure("the purge", fsm.Tick{Clock: r.deletionOfAnn().PurgeAt}, func() bool { return r.deletionOfAnn().Stage == 0 })
}
