package fsm

import (
	"fmt"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// Purges pages correctly, and returns the same volumes before and after the upgrade to format 5.
func TestPurgesAreFoundInParts(t *testing.T) {
	t.Parallel()
	f := open(t)
	for i := range uint64(5) { // volumes 3 to 7
		path := fmt.Sprint("/", i)
		do(t, f, CreateVolume{User: "ann", Path: path, Size: gib},
			CreateSnapshot{User: "ann", Path: path, Name: "s", UUID: id(10 + 2*i)}, CreateSnapshot{User: "ann", Path: path, Name: "t", UUID: id(11 + 2*i)})
	}
	do(t, f, Attach{Path: "/1", Snapshot: "s", ReadOnly: true})
	for i := range uint64(4) {
		do(t, f, DeleteSnapshot{User: "ann", UUID: id(10 + 2*i)}, DeleteSnapshot{User: "ann", UUID: id(11 + 2*i)})
		if i == 1 {
			do(t, f, PurgeDone{Volume: 4, Snapshots: ask(t, f, func(s *State) (Purge, error) { return s.Purge(4) }).Snapshots})
		}
	}
	expect := func(when string, from chunk.VolumeID, limit int, want ...chunk.VolumeID) {
		t.Helper()
		got := ask(t, f, func(s *State) ([]chunk.VolumeID, error) { return s.Purges(from, limit), nil })
		if !cmp.Equal(got, want) {
			t.Errorf("%s: %v from %d on, want %v", when, got, from, want)
		}
	}
	for _, when := range []string{"as the first release has it", "after the upgrade"} {
		expect(when, 0, 10, 3, 5, 6)
		expect(when, 0, 2, 3, 5)
		expect(when, 4, 1, 5)
		n := ask(t, f, func(s *State) (int, error) { _, n := s.Jobs(); return n, nil })
		if n != 3 {
			t.Errorf("%s: %d volumes are counted", when, n)
		}
		do(t, f, Upgrade{Format: Format})
	}
	do(t, f, Detach{Attachment: 1})
	expect("when the last reader has gone", 0, 10, 3, 4, 5, 6)
}
