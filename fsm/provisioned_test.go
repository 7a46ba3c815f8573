package fsm

import "testing"

// The provisioned total is correct from the upgrade on. Check recomputes it when the test ends.
func TestProvisionedTotal(t *testing.T) {
	t.Parallel()
	f := open(t)
	want := func(gibs uint64) {
		t.Helper()
		if got := ask(t, f, func(s *State) (uint64, error) { return s.Provisioned(), nil }); got != gibs*gib {
			t.Errorf("%d bytes are promised, want %d GiB", got, gibs)
		}
	}
	do(t, f, InitCluster{Time: 1, Settings: DefaultSettings(id(1))},
		CreateVolume{User: "ann", Path: "/a", Size: 5 * gib},
		CreateVolume{User: "ann", Path: "/deleted", Size: 7 * gib}, Delete{User: "ann", Time: 1, Path: "/deleted"})
	want(0)
	do(t, f, Upgrade{Format: 3})
	want(5)
	do(t, f, Upgrade{Format: 3}, CreateVolume{User: "bob", Path: "/b", Size: gib}, Extend{User: "bob", Path: "/b", Size: 3 * gib})
	want(8)
	do(t, f, Clone{User: "ann", Path: "/a", Destination: "/c", UUID: id(10), Hidden: id(11)})
	want(13)
	do(t, f, Delete{User: "bob", Path: "/b"})
	want(10)
	do(t, f, RestoreFile{User: "bob", Path: "/RecycleBin/b-5"})
	want(13)
	do(t, f, Delete{User: "bob", Path: "/b"}, Delete{User: "bob", Path: "/RecycleBin/b-5"})
	want(10)
}
