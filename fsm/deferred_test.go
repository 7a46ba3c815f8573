package fsm

import (
	"errors"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// rejects applies a command and checks the kind of its error.
func rejects(t *testing.T, f *FSM, c Command, want Kind) {
	t.Helper()
	err := f.Apply([]LogEntry{{Index: f.Applied() + 1, Data: Encode(c, Format)}})[0].Err
	if e, ok := errors.AsType[*Error](err); !ok || e.Kind != want {
		t.Errorf("%#v: got %v, want kind %v", c, err, want)
	}
}

// finishPurge completes the purge job of a volume.
func finishPurge(t *testing.T, f *FSM, id chunk.VolumeID) {
	t.Helper()
	var p Purge
	if err := f.View(func(s *State) (err error) { p, err = s.Purge(id); return err }); err != nil {
		t.Fatal(err)
	}
	do(t, f, p.Done())
}

func TestDeferredDelete(t *testing.T) {
	t.Parallel()
	f := open(t)
	v := do(t, f, Upgrade{Format: Format}, CreateVolume{User: "ann", Path: "/a", Size: gib}).(Volume)
	deferred, disk := Delete{User: "ann", Path: "/a", Deferred: true}, Reserve{User: "ann", Path: "/a", Machine: "m", Device: "d", UUID: id(9)}
	do(t, f, CreateSnapshot{User: "ann", Path: "/a", Name: "s", UUID: id(1)}, disk)
	rejects(t, f, deferred, Reserved)

	do(t, f, Unreserve{User: "ann", UUID: disk.UUID}, deferred, deferred, Tick{Clock: 10})
	if !volume(t, f, "/a").Deleting {
		t.Fatal("/a is not marked for deletion")
	}
	rejects(t, f, Delete{User: "ann", Path: "/a"}, UnderSnapshot)
	rejects(t, f, disk, BadStatus)
	rejects(t, f, Attach{Path: "/a"}, BadStatus)

	do(t, f, RestoreFile{User: "ann", Path: "/a"}, disk, Unreserve{User: "ann", UUID: disk.UUID})

	// A clone keeps the volume after its last snapshot is gone, and so does a reader.
	do(t, f, deferred, Clone{User: "ann", Path: "/a", Destination: "/b", Lazy: true, UUID: id(2), Hidden: id(3)}, DeleteSnapshot{User: "ann", UUID: id(1)})
	finishPurge(t, f, v.ID)
	do(t, f, Tick{Clock: 20})
	volume(t, f, "/a")
	disk.ReadOnly = true
	do(t, f, disk, Delete{User: "ann", Path: "/b", Permanent: true, Volume: volume(t, f, "/b").ID}, Tick{Clock: 30})
	volume(t, f, "/a")

	trashed := join(RecycleBin, TrashName("a", v.ID))
	do(t, f, Unreserve{User: "ann", UUID: disk.UUID}, Tick{Clock: 40}, Tick{Clock: 50}, RestoreFile{User: "ann", Path: trashed}, Tick{Clock: 60})
	if volume(t, f, "/a").Deleting {
		t.Error("/a is still marked for deletion after its restore")
	}
	do(t, f, deferred)
	volume(t, f, trashed)
	if err := f.Check(); err != nil {
		t.Error(err)
	}
}

func TestDeleteSparesAnotherVolume(t *testing.T) {
	t.Parallel()
	f := open(t)
	create := CreateVolume{User: "ann", Path: "/a", Size: gib}
	first := Delete{User: "ann", Path: "/a", Volume: do(t, f, Upgrade{Format: Format}, create).(Volume).ID}
	do(t, f, first, first, create) // a retry succeeds
	rejects(t, f, first, BadStatus)
	do(t, f, Delete{User: "ann", Path: "/a"}, CreateDir{User: "ann", Path: "/a"})
	rejects(t, f, first, BadStatus)
}
