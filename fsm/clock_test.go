package fsm

import (
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// From format 3 on, only the cluster clock expires deleted volumes.
func TestOnlyTheClockEmptiesTheRecycleBin(t *testing.T) {
	t.Parallel()
	const hour = 3600 * 1e6
	f := open(t)
	settings := DefaultSettings(id(1))
	settings.Retention = hour
	do(t, f, InitCluster{Time: 1, Settings: settings},
		CreateVolume{User: "ann", Path: "/old", Size: gib}, Delete{User: "ann", Time: 1 << 50, Path: "/old"},
		Upgrade{Format: 3},
		Tick{Clock: hour / 2},
		CreateVolume{User: "ann", Path: "/new", Size: gib}, Delete{User: "ann", Time: 1, Path: "/new", Clock: hour})
	for _, c := range []struct {
		command ExpireTrash
		want    int
	}{
		{ExpireTrash{Before: 1 << 60}, 0}, // by a leader that had yet to hear of the clock
		{ExpireTrash{Before: 1 << 60, Clock: hour - 1}, 1},
		{ExpireTrash{Clock: hour}, 1},
	} {
		if got := do(t, f, c.command); got != c.want {
			t.Errorf("%+v expired %v volumes, want %d", c.command, got, c.want)
		}
	}
}

// A chunkserver's downtime survives leader changes until it reconnects.
func TestAbsencesAreKept(t *testing.T) {
	t.Parallel()
	f := open(t)
	do(t, f, Upgrade{Format: 3})
	for i := uint64(1); i <= 3; i++ {
		do(t, f, RegisterChunkserver{Store: id(i), Address: "h:1"})
	}
	away := func(want ...uint64) {
		t.Helper()
		for i, cs := range ask(t, f, func(s *State) ([]Chunkserver, error) { return s.Chunkservers(), nil }) {
			if cs.Away != want[i] {
				t.Errorf("chunkserver %d has been away since %d, want %d", cs.ID, cs.Away, want[i])
			}
		}
	}
	do(t, f, Tick{Clock: 10, Away: []chunk.ChunkserverID{1, 2}})
	away(10, 10, 0)
	do(t, f, Tick{Clock: 20, Away: []chunk.ChunkserverID{2, 3}})
	away(0, 10, 20)
	do(t, f, Tick{Clock: 5, Away: []chunk.ChunkserverID{2, 3}}) // of a leader that knew less
	away(0, 10, 20)
	do(t, f, RegisterChunkserver{Store: id(2), Address: "h:2"})
	away(0, 0, 20)
	if clock := ask(t, f, func(s *State) (uint64, error) { return s.Clock(), nil }); clock != 20 {
		t.Errorf("the clock shows %d, want 20", clock)
	}
}
