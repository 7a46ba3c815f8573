package fsm

import (
	"fmt"
	"strings"
	"testing"

	"github.com/google/uuid"
)

var deferV1 = DeleteSnapshot{User: "ann", Path: "/gold", Name: "v1", Deferred: true}

func TestDeletedSnapshotOutlivesItsName(t *testing.T) {
	f := openGolden(t)
	do(t, f, cloneGolden("/flattened", 0), cloneGolden("/deleted", 0), deferV1, deferV1)
	gold, deleted := volume(t, f, "/gold"), volume(t, f, "/deleted")
	hasData := func() bool {
		p := ask(t, f, func(s *State) (Purge, error) { return s.Purge(gold.ID) })
		return !p.Views[len(p.Views)-1].Lineage().Sees(2) // hidden snapshots come last
	}
	wantRefusal(t, f, UnderSnapshot, Delete{User: "ann", Path: "/gold"})
	wantRefusal(t, f, NotExist, cloneGolden("/late", 0))

	do(t, f, CreateSnapshot{User: "ann", Path: "/gold", Name: "v1", UUID: id(2)},
		Flatten{User: "ann", Path: "/flattened"}, FlattenDone{Volume: volume(t, f, "/flattened").ID}, Delete{User: "ann", Path: "/deleted"})
	if !hasData() {
		t.Fatal("a clone in the recycle bin has lost its data")
	}

	do(t, f, RestoreFile{User: "ann", Path: reload(t, f, deleted).Path})
	wantRefusal(t, f, InvalidArgument, Delete{User: "ann", Path: "/deleted", Permanent: true})
	do(t, f, Delete{User: "ann", Path: "/deleted", Volume: deleted.ID, Permanent: true})
	if hasData() || reload(t, f, gold).Garbage == 0 {
		t.Error("the data is not purged after the last clone")
	}
}

func TestUsedSnapshotIsNotHidden(t *testing.T) {
	for name, use := range map[string]Command{
		"hold":        HoldSnapshot{User: "ann", UUID: id(1), Owner: "backup", Time: 1e9},
		"reservation": Reserve{User: "ann", Path: "/gold", Snapshot: "v1", ReadOnly: true, UUID: id(2), Machine: "m", Device: "d"},
		"reader":      Attach{Path: "/gold", Snapshot: "v1", ReadOnly: true, Gateway: "g"},
	} {
		t.Run(name, func(t *testing.T) {
			f := openGolden(t)
			do(t, f, cloneGolden("/job", 0), use)
			wantRefusal(t, f, SnapshotInUse, deferV1)
		})
	}
}

// The head equals a snapshot that has lost its name, so a rollback needs an undo snapshot.
func TestHiddenSnapshotIsNoUndo(t *testing.T) {
	f := openGolden(t)
	do(t, f, CreateSnapshot{User: "ann", Path: "/gold", Name: "v2", UUID: id(2)},
		Clone{User: "ann", Snapshot: id(2), Destination: "/job", Lazy: true, UUID: id(3)}, DeleteSnapshot{User: "ann", UUID: id(2), Deferred: true})
	if task := do(t, f, Recover{User: "ann", Path: "/gold", Name: "v1", UUID: id(4)}).(Task); task.Undo == "" {
		t.Error("the rollback cannot be undone")
	}
}

func TestLimitNamesDeletedClones(t *testing.T) {
	f := openGolden(t)
	settings := DefaultSettings(id(9))
	settings.SnapshotLimit = 8
	do(t, f, InitCluster{Settings: settings}, cloneGolden("/live", 0), deferV1)
	cloneHead := func(path string) Clone {
		return Clone{User: "ann", Path: "/gold", Destination: path, Lazy: true, UUID: uuid.New(), Hidden: uuid.New()}
	}
	for i := range 7 {
		do(t, f, cloneHead(fmt.Sprint("/job", i)), Delete{User: "ann", Path: fmt.Sprint("/job", i)})
	}

	wantRefusal(t, f, SnapshotLimit, cloneHead("/more"))
	_, err := apply(t, f, cloneHead("/more"))
	for _, part := range []string{"7 hidden snapshots", "/RecycleBin/job0-5", "and 2 more", "permanently"} {
		if !strings.Contains(err.Error(), part) {
			t.Errorf("%q lacks %q", err, part)
		}
	}
	do(t, f, Delete{User: "ann", Path: "/RecycleBin/job0-5"}, cloneHead("/more"))

	for i := 1; i < 7; i++ {
		do(t, f, RestoreFile{User: "ann", Path: fmt.Sprintf("/RecycleBin/job%d-%d", i, 5+i)})
	}
	if _, err := apply(t, f, cloneHead("/last")); !strings.Contains(fmt.Sprint(err), "its clones keep 8 hidden snapshots") {
		t.Errorf("with only live clones: %v", err)
	}
	if path := pathFor("bob", volume(t, f, "/more")); strings.Contains(path, "more") {
		t.Errorf("another user learns the path %s", path)
	}
}

func TestOnlyRootReadsAHiddenSnapshot(t *testing.T) {
	f := openGolden(t)
	readable := func(user string) bool {
		return ask(t, f, func(s *State) (bool, error) {
			_, err := s.ContentByUUID(user, id(1), "")
			return err == nil, nil
		})
	}
	read := Attach{Path: "/gold", Hidden: id(1), ReadOnly: true, Gateway: "g"}
	wantRefusal(t, f, NotExist, read)
	reader := do(t, f, cloneGolden("/job", 0), deferV1, read).(Grant)
	wantRefusal(t, f, Unsupported, Attach{Path: "/gold", Hidden: id(1), Gateway: "g"})
	if readable("ann") {
		t.Error("the owner can read a deleted snapshot")
	}

	do(t, f, Delete{User: "ann", Path: "/job", Volume: volume(t, f, "/job").ID, Permanent: true})
	wantRefusal(t, f, Occupied, Delete{User: "ann", Path: "/gold"})
	if !readable(Root) {
		t.Error("the snapshot was removed under its reader")
	}

	do(t, f, Detach{Attachment: reader.Attachment.ID})
	if readable(Root) {
		t.Error("the snapshot has outlived its last reader")
	}
}
