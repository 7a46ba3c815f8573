package fsm

import (
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// A client that lost its attachment gets the volume back only if it is unchanged.
func TestReattach(t *testing.T) {
	t.Parallel()
	attach := func(t *testing.T, f *FSM, readOnly bool) uint64 {
		return do(t, f, Attach{Path: "/a", ReadOnly: readOnly}).(Grant).Attachment.ID
	}
	for _, tt := range []struct {
		since           string
		change          func(t *testing.T, f *FSM)
		writer, readers Kind
	}{
		{"nothing", func(*testing.T, *FSM) {}, 0, 0},
		{"a reader", func(t *testing.T, f *FSM) { do(t, f, Detach{Attachment: attach(t, f, true)}) }, 0, 0},
		{"a snapshot", func(t *testing.T, f *FSM) { do(t, f, CreateSnapshot{User: "ann", Path: "/a", Name: "t", UUID: id(2)}) }, 0, 0},
		{"another name", func(t *testing.T, f *FSM) {
			do(t, f, Rename{User: "ann", Path: "/a", Destination: "/b"}, Rename{User: "ann", Path: "/b", Destination: "/a"})
		}, 0, 0},
		{"a writer", func(t *testing.T, f *FSM) { do(t, f, Detach{Attachment: attach(t, f, false)}) }, Stale, Stale},
		{"a writer who stays", func(t *testing.T, f *FSM) { attach(t, f, false) }, Occupied, Occupied},
		{"a rollback", func(t *testing.T, f *FSM) { do(t, f, Recover{User: "ann", Path: "/a", Name: "s", UUID: id(3)}) }, Stale, Stale},
		{"a resize", func(t *testing.T, f *FSM) { do(t, f, Extend{User: "ann", Path: "/a", Size: 2 * gib}) }, Stale, Stale},
	} {
		for readOnly, want := range map[bool]Kind{false: tt.writer, true: tt.readers} {
			f := open(t)
			do(t, f, Upgrade{Format: Format},
				CreateVolume{User: "ann", Path: "/a", Size: gib}, CreateSnapshot{User: "ann", Path: "/a", Name: "s", UUID: id(1)})
			lost := attach(t, f, readOnly)
			do(t, f, Detach{Attachment: lost})
			tt.change(t, f)
			_, err := apply(t, f, Reattach{Attach{Path: "/a", ReadOnly: readOnly}, lost})
			if kind(t, err) != want {
				t.Errorf("after %s, read-only %t: %v, want kind %d", tt.since, readOnly, err, want)
			}
		}
	}
}

// Reattach can be repeated along a line, so a gateway that missed the reply can retry after that
// attachment has ended.
func TestReattachAgain(t *testing.T) {
	t.Parallel()
	f := open(t)
	do(t, f, Upgrade{Format: Format}, CreateVolume{User: "ann", Path: "/a", Size: gib}, Attach{Path: "/a"}, Detach{Attachment: 1})
	again := Reattach{Attach{Path: "/a"}, 1}
	for range 3 {
		do(t, f, Detach{Attachment: do(t, f, again).(Grant).Attachment.ID})
	}
	do(t, f, Detach{Attachment: do(t, f, Attach{Path: "/a"}).(Grant).Attachment.ID})
	if _, err := apply(t, f, again); kind(t, err) != Stale {
		t.Errorf("after another writer: %v", err)
	}
}

// Format 2 does not record the last writer, so Reattach fails for attachments lost before the
// upgrade and works for later ones.
func TestReattachAfterAnUpgrade(t *testing.T) {
	t.Parallel()
	f := open(t)
	do(t, f, CreateVolume{User: "ann", Path: "/a", Size: gib}, CreateVolume{User: "ann", Path: "/b", Size: gib},
		Attach{Path: "/a"}, Attach{Path: "/b"},
		Detach{Attachment: 1}, Upgrade{Format: Format}, Detach{Attachment: 2})
	if _, err := apply(t, f, Reattach{Attach{Path: "/a"}, 1}); kind(t, err) != Stale {
		t.Errorf("lost before: %v", err)
	}
	do(t, f, Reattach{Attach{Path: "/b"}, 2})
}

// After a revival the last known writer may have had successors, so its cache may be stale and
// Reattach must fail.
func TestReattachAfterARevival(t *testing.T) {
	t.Parallel()
	f := open(t)
	do(t, f, Upgrade{Format: Format}, CreateVolume{User: "ann", Path: "/a", Size: gib}, Attach{Path: "/a"},
		RegisterChunkserver{Store: id(1), Address: "a"},
		CreatePool{Name: DefaultPool, Copysets: []chunk.Copyset{{Epoch: 1, Members: []chunk.Member{{Chunkserver: 1, State: chunk.InSync}}}}},
		Revive{Time: 200, Chunkservers: 1}, Detach{Attachment: 1})
	if _, err := apply(t, f, Reattach{Attach{Path: "/a"}, 1}); kind(t, err) != Stale {
		t.Errorf("lost after a revival: %v", err)
	}
}

// A writer is asked to advance only if it is the only obstacle to the snapshot.
func TestInTheWay(t *testing.T) {
	t.Parallel()
	f := open(t)
	do(t, f, CreateVolume{User: "ann", Path: "/a", Size: gib}, CreateVolume{User: "ann", Path: "/free", Size: gib},
		CreateSnapshot{User: "ann", Path: "/a", Name: "s", UUID: id(1)},
		Clone{User: "ann", Path: "/a", Destination: "/c", UUID: id(2), Hidden: id(3)}, Attach{Path: "/a"})
	for what, tt := range map[string]struct {
		path    string
		command Command
		want    bool
	}{
		"a snapshot":             {"/a", CreateSnapshot{User: "ann", Path: "/a", Name: "t", UUID: id(4)}, true},
		"one that is there":      {"/a", CreateSnapshot{User: "ann", Path: "/a", Name: "s", UUID: id(4)}, false},
		"by another user":        {"/a", CreateSnapshot{User: "eve", Path: "/a", Name: "t", UUID: id(4)}, false},
		"a clone":                {"/a", Clone{User: "ann", Path: "/a", Destination: "/d", UUID: id(4), Hidden: id(5)}, true},
		"one that was made":      {"/a", Clone{User: "ann", Path: "/a", Destination: "/c", UUID: id(4), Hidden: id(5)}, false},
		"to where something is":  {"/a", Clone{User: "ann", Path: "/a", Destination: "/free", UUID: id(4), Hidden: id(5)}, false},
		"without a writer":       {"/free", CreateSnapshot{User: "ann", Path: "/free", Name: "t", UUID: id(4)}, false},
		"of what does not exist": {"/none", CreateSnapshot{User: "ann", Path: "/none", Name: "t", UUID: id(4)}, false},
	} {
		writer := ask(t, f, func(s *State) (Grant, error) {
			v, _ := s.Volume(Root, tt.path)
			writer, ok := s.InTheWay(v.ID, tt.command)
			if ok != tt.want {
				t.Errorf("%s: %t", what, ok)
			}
			return writer, nil
		})
		if tt.want && (writer.Attachment.ID != 1 || writer.Volume.Path != "/a") {
			t.Errorf("%s: the writer is %+v", what, writer)
		}
	}
}
