package fsm

import (
	"strings"
	"testing"

	"github.com/google/uuid"
)

// deleteToTrash deletes a volume of ann's, and returns its path in /RecycleBin.
func deleteToTrash(t *testing.T, f *FSM, c Delete) string {
	t.Helper()
	_, name := split(c.Path)
	kept := join(RecycleBin, TrashName(name, volume(t, f, c.Path).FirstID()))
	c.User = "ann"
	do(t, f, c)
	return kept
}

func cloneOf(source, name, destination string) Clone {
	return Clone{User: "ann", Path: source, Name: name, Destination: destination, Lazy: true, UUID: uuid.New(), Hidden: uuid.New()}
}

func withSource(t *testing.T, format uint64) *FSM {
	f := open(t)
	do(t, f, InitCluster{Time: 1, Settings: DefaultSettings(id(500))}, Upgrade{Format: format}, CreateVolume{User: "ann", Path: "/source", Size: gib})
	return f
}

func TestDeletedSourceKeepsItsDeletedClones(t *testing.T) {
	t.Parallel()
	snapshot := CreateSnapshot{User: "ann", Path: "/source", Name: "s", UUID: id(1)}
	ofBackup := snapshot
	ofBackup.MadeBy = ByBackup
	olderImage := []Command{snapshot, ConvertToImages{User: "ann", Time: 1, Path: "/source", UUID: id(2)}, cloneOf("/source", "s", "/clone")}

	for name, commands := range map[string][]Command{
		"current content":  {cloneOf("/source", "", "/clone")},
		"system snapshot":  {ofBackup, cloneOf("/source", "s", "/clone")},
		"deleted snapshot": {snapshot, cloneOf("/source", "s", "/clone"), DeleteSnapshot{User: "ann", UUID: id(1), Deferred: true}},
		"older image":      olderImage,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := withSource(t, Format)
			do(t, f, commands...)
			view := func() string {
				return ask(t, f, func(s *State) (string, error) {
					clone, err := s.Volume("ann", "/clone")
					return s.headView(clone).Key(), err
				})
			}
			before, sourceID := view(), volume(t, f, "/source").ID
			views := viewsKept(t, f, sourceID)

			clone := deleteToTrash(t, f, Delete{Path: "/clone"})
			source := deleteToTrash(t, f, Delete{Path: "/source", Images: true})
			must(f.Check())
			if kept := viewsKept(t, f, sourceID); kept != views {
				t.Errorf("a purge of the source would keep %d of %d views", kept, views)
			}

			_, err := apply(t, f, RestoreFile{User: "ann", Path: clone})
			if kind(t, err) != BadStatus || !strings.HasSuffix(err.Error(), "localsnap volume restore "+source) {
				t.Errorf("the restore of the clone before its source: %v", err)
			}

			do(t, f, RestoreFile{User: "ann", Path: source}, RestoreFile{User: "ann", Path: clone})
			if view() != before {
				t.Error("the restored clone has another view")
			}
		})
	}
}

func TestPurgeOfASourcePurgesItsDeletedClones(t *testing.T) {
	t.Parallel()
	for name, purge := range map[string]func(*testing.T, *FSM){
		"permanent deletion": func(t *testing.T, f *FSM) {
			do(t, f, Delete{User: "ann", Path: "/source", Volume: volume(t, f, "/source").ID, Permanent: true})
		},
		"second deletion": func(t *testing.T, f *FSM) {
			do(t, f, Delete{User: "ann", Path: deleteToTrash(t, f, Delete{Path: "/source"})})
		},
		"expiry before the clones": func(t *testing.T, f *FSM) {
			do(t, f, Delete{User: "ann", Path: "/source", Clock: 10}, ExpireTrash{Clock: 10})
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := withSource(t, Format)
			do(t, f, cloneOf("/source", "", "/child"), cloneOf("/child", "", "/grandchild"),
				Delete{User: "ann", Path: "/grandchild", Clock: 20}, Delete{User: "ann", Path: "/child", Clock: 20})
			if n := trashed(t, f); n != 2 {
				t.Fatalf("%d volumes are deleted, want 2", n)
			}

			purge(t, f)
			if n := trashed(t, f); n != 0 {
				t.Errorf("%d volumes are left in the recycle bin", n)
			}
		})
	}
}

// The lost history may have restored and used a clone that a restore of the metadata finds in the recycle bin.
func TestKeptCloneKeepsItsSourcesFromFormat18(t *testing.T) {
	t.Parallel()
	for format, want := range map[uint64]int{17: 0, 18: 3} {
		f := withSource(t, 17)
		addTestPool(t, f)
		do(t, f, cloneOf("/source", "", "/child"), cloneOf("/child", "", "/grandchild"), cloneOf("/source", "", "/other"),
			Delete{User: "ann", Path: "/grandchild"}, Revive{Time: 1 << 40, Chunkservers: 2, Restore: true}, AcceptRestoredAccess{})
		for _, a := range ask(t, f, func(s *State) ([]Attachment, error) { return s.Attachments(), nil }) {
			do(t, f, Detach{Attachment: a.ID})
		}
		do(t, f, Delete{User: "ann", Path: "/other", Clock: 10}, Delete{User: "ann", Path: "/child", Clock: 20})
		source := deleteToTrash(t, f, Delete{Path: "/source", Clock: 10}) // it expires before the child

		do(t, f, Upgrade{Format: format}, ExpireTrash{Clock: 10}, ExpireTrash{Clock: 20})
		if n := trashed(t, f); n != want {
			t.Fatalf("in format %d, %d volumes are left in the recycle bin, want %d", format, n, want)
		}

		do(t, f, Delete{User: "ann", Path: source})
		if n := trashed(t, f); n != 0 {
			t.Errorf("in format %d, the second deletion of the source leaves %d volumes", format, n)
		}
	}
}

func TestFormat15PurgesDeletedClonesWithTheDeletion(t *testing.T) {
	t.Parallel()
	f := withSource(t, trashedSourceFormat-1)
	do(t, f, cloneOf("/source", "", "/clone"), Delete{User: "ann", Path: "/clone"}, Delete{User: "ann", Path: "/source"})
	if n := trashed(t, f); n != 1 {
		t.Errorf("%d volumes are in the recycle bin, want only the source", n)
	}
}
