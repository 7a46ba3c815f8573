package fsm

import "testing"

func TestEncryptionFollowsTheContent(t *testing.T) {
	t.Parallel()
	f := open(t)
	want := func(path string, encrypted bool) {
		t.Helper()
		if v := ask(t, f, func(s *State) (Volume, error) { return s.Volume("ann", path) }); v.Encrypted != encrypted {
			t.Errorf("%s: encrypted is %t", path, v.Encrypted)
		}
	}
	do(t, f, Upgrade{Format: Format}, CreateVolume{User: "ann", Path: "/a", Size: gib}, CreateSnapshot{User: "ann", Path: "/a", Name: "plain", UUID: id(1)},
		SetEncrypted{User: "ann", Path: "/a", Encrypted: true}, CreateSnapshot{User: "ann", Path: "/a", Name: "encrypted", UUID: id(2)},
		Clone{User: "ann", Snapshot: id(1), Destination: "/b", UUID: id(3), Lazy: true}, Clone{User: "ann", Snapshot: id(2), Destination: "/c", UUID: id(4), Lazy: true})
	want("/a", true)
	want("/b", false)
	want("/c", true)
	wantRefusal(t, f, Exists, CreateVolume{User: "ann", Path: "/a", Size: gib})
	wantRefusal(t, f, NotOwner, SetEncrypted{User: "bob", Path: "/a"})
	do(t, f, Recover{User: "ann", Path: "/a", Snapshot: id(1), UUID: id(5)})
	want("/a", false)
	do(t, f, Recover{User: "ann", Path: "/a", Snapshot: id(2), UUID: id(6)})
	want("/a", true)
}
