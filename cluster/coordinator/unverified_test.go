package coordinator

import (
	"fmt"
	"slices"
	"testing"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/fsm"
)

// restoredTrial returns unverified metadata with many volumes. Its second pool has /source, /child and /grandchild.
func restoredTrial(t *testing.T) *fsm.Trial {
	trial := fsm.NewTrial()
	copyset := func(id chunk.CopysetID, epoch chunk.Epoch) []chunk.Copyset {
		on := chunk.ChunkserverID(id + 1)
		return []chunk.Copyset{{ID: id, Epoch: epoch, Primary: on, Members: []chunk.Member{{Chunkserver: on, State: chunk.InSync}}}}
	}
	commands := []fsm.Command{
		fsm.Upgrade{Format: fsm.Format},
		fsm.RegisterChunkserver{Store: uuid.New(), Address: "a:1", Pools: true},
		fsm.RegisterChunkserver{Store: uuid.New(), Address: "b:1", Pools: true, Class: "ssd"},
		fsm.CreatePool{Name: fsm.DefaultPool, Copysets: copyset(0, 1)},
		fsm.AddPool{Name: "fast", Class: "ssd", Replicas: 1, Copysets: copyset(1, 1)},
	}
	for i := range 1500 {
		commands = append(commands, fsm.CreateVolume{User: "ann", Path: fmt.Sprint("/", i), Size: 1 << 30})
	}
	commands = append(commands,
		fsm.CreateVolume{User: "ann", Path: "/source", Size: 1 << 30, Pool: "fast"},
		fsm.Clone{User: "ann", Path: "/source", Destination: "/child", Lazy: true, UUID: uuid.New(), Hidden: uuid.New()},
		fsm.Clone{User: "ann", Path: "/child", Destination: "/grandchild", Lazy: true, UUID: uuid.New(), Hidden: uuid.New()},
		fsm.CreateSnapshot{User: "ann", Path: "/grandchild", Name: "s", UUID: uuid.New()},
		fsm.Revive{Time: 1 << 50, Chunkservers: 2, Restore: true},
		fsm.Reconfigure{Pool: "fast", Copysets: copyset(1, 1<<50+1)},
		fsm.AcceptRestoredAccess{})

	for _, c := range commands {
		if _, err := trial.Apply(c); err != nil {
			t.Fatalf("%#v: %v", c, err)
		}
	}
	return trial
}

// A request would otherwise wait for all volumes of the first pool. The leader applies one command between two attempts.
func TestRequestedVolumeIsVerifiedFirst(t *testing.T) {
	virtual(t, func(t *testing.T) {
		trial, leading := restoredTrial(t), new(term)
		var verified []string
		verifyNext := func() {
			var command fsm.VerifyVolumes
			_, volumes := leading.awaitedVolumes.nextToVerify(trial.State(), nil)
			for _, id := range volumes {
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

func TestFailedRangeDelaysNoOther(t *testing.T) {
	state, awaited := restoredTrial(t).State(), new(awaitedVolumes)
	first, second := state.UnverifiedRanges()[0], state.UnverifiedRanges()[1]
	_, err := state.ContentOf("ann", "/grandchild", "s")
	if _, isUnverified := awaited.note(err); !isUnverified {
		t.Fatalf("the snapshot's content is refused with %v", err)
	}

	if r, volumes := awaited.nextToVerify(state, map[chunk.CopysetRange]bool{second: true}); r != first || len(volumes) == 0 {
		t.Errorf("beside a failed range, the leader verifies %d volumes in %v", len(volumes), r)
	}
	if _, volumes := awaited.nextToVerify(state, map[chunk.CopysetRange]bool{first: true, second: true}); len(volumes) > 0 {
		t.Errorf("the leader verifies %d volumes of failed ranges", len(volumes))
	}
}
