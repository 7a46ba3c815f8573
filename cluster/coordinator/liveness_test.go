package coordinator

import (
	"fmt"
	"slices"
	"sync/atomic"
	"testing"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/fsm"
)

// onRecord replaces record.
func (p *fakePool) onRecord(fn func(wire.StoreLiveness) error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.record = fn
}

// The first leader ends while it tries to store the record. The next one stores it, and purges only then.
func TestPurgeWaitsForItsRecord(t *testing.T) {
	virtual(t, func(t *testing.T) {
		r := newRig(t)
		c, depose := r.lead()
		id := r.makeVolume(c, "/v", 4)
		var refusals atomic.Int32
		r.pool.onRecord(func(wire.StoreLiveness) error {
			refusals.Add(1)
			return chunk.ErrNotReady
		})

		r.makeGarbage(c, "/v")
		r.await("several attempts to store the record", func() bool { return refusals.Load() > 20 })
		depose()
		if n := r.pool.count(id); n != 0 {
			t.Fatalf("%d chunks were purged without a record", n)
		}

		r.pool.onRecord(func(q wire.StoreLiveness) error {
			if q.Record.Volume != id || len(q.Record.Dead) != 1 {
				t.Errorf("the record lacks the deleted snapshot: %+v", q.Record)
			}
			return nil
		})
		r.lead()
		r.await("the purge", r.idle)
		if n := r.pool.count(id); n != 4 {
			t.Errorf("%d of 4 chunks were purged", n)
		}
	})
}

// A cluster without drives can still flatten and delete its empty volumes.
func TestNoRecordWithoutAPool(t *testing.T) {
	t.Parallel()
	if err := new(chunkservers).storeLivenessInAny(t.Context(), chunk.CopysetRange{}, chunk.Liveness{Volume: 1, Flattened: true}); err != nil {
		t.Error(err)
	}
}

// restoredTrial returns unverified metadata with many volumes. The last ones are /source, /child and /grandchild.
func restoredTrial(t *testing.T) *fsm.Trial {
	trial := fsm.NewTrial()
	member := chunk.Member{Chunkserver: 1, State: chunk.InSync}
	commands := []fsm.Command{
		fsm.Upgrade{Format: fsm.Format},
		fsm.RegisterChunkserver{Store: uuid.New(), Address: "a:1", Pools: true},
		fsm.CreatePool{Name: fsm.DefaultPool, Copysets: []chunk.Copyset{{Epoch: 1, Primary: 1, Members: []chunk.Member{member}}}},
	}
	for i := range 1500 {
		commands = append(commands, fsm.CreateVolume{User: "ann", Path: fmt.Sprint("/", i), Size: 1 << 30})
	}
	commands = append(commands,
		fsm.CreateVolume{User: "ann", Path: "/source", Size: 1 << 30},
		fsm.Clone{User: "ann", Path: "/source", Destination: "/child", Lazy: true, UUID: uuid.New(), Hidden: uuid.New()},
		fsm.Clone{User: "ann", Path: "/child", Destination: "/grandchild", Lazy: true, UUID: uuid.New(), Hidden: uuid.New()},
		fsm.CreateSnapshot{User: "ann", Path: "/grandchild", Name: "s", UUID: uuid.New()},
		fsm.Revive{Time: 1 << 50, Chunkservers: 1, Restore: true},
		fsm.Reconfigure{Pool: fsm.DefaultPool, Copysets: []chunk.Copyset{{Epoch: 1<<50 + 1, Primary: 1, Members: []chunk.Member{member}}}},
		fsm.AcceptRestoredAccess{})

	for _, c := range commands {
		if _, err := trial.Apply(c); err != nil {
			t.Fatalf("%#v: %v", c, err)
		}
	}
	return trial
}

// A request would otherwise wait for all volumes with lower IDs. The leader applies one command between two attempts.
func TestRequestedVolumeIsVerifiedFirst(t *testing.T) {
	virtual(t, func(t *testing.T) {
		trial, leading := restoredTrial(t), new(term)
		var verified []string
		verifyNext := func() {
			var command fsm.VerifyVolumes
			for _, id := range nextToVerify(trial.State(), trial.State().FirstRange(), leading.awaitedVolumes.take()) {
				v, _ := trial.State().VolumeByID(id)
				verified, command.Records = append(verified, v.Path), append(command.Records, chunk.Liveness{Volume: id})
			}
			if _, err := trial.Apply(command); err != nil {
				t.Fatal(err)
			}
		}

		attempts := 0
		_, err := leading.onceVerified(t.Context(), func() (any, error) {
			attempts++
			if attempts > 1 {
				verifyNext()
			}
			return trial.Apply(fsm.Clone{User: "ann", Path: "/grandchild", Name: "s", Destination: "/new", Lazy: true, UUID: uuid.New()})
		})
		if want := []string{"/source", "/child", "/grandchild"}; err != nil || !slices.Equal(verified, want) {
			t.Fatalf("the request ends with %v after the verification of %d volumes, want %q", err, len(verified), want)
		}

		verifyNext()
		verifyNext()
		if left := trial.State().CountUnverified(); left != 0 {
			t.Errorf("%d volumes stay unverified", left)
		}
	})
}
