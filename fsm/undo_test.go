package fsm

import (
	"slices"
	"testing"
)

// undoTimes returns the Time of each undo snapshot of a volume, newest first.
func undoTimes(t *testing.T, f *FSM, path string) []uint64 {
	v := volume(t, f, path)
	return ask(t, f, func(s *State) (times []uint64, _ error) {
		for _, n := range s.madeBy(v, ByRollback) {
			times = append(times, n.Time)
		}
		return times, nil
	})
}

func TestOldestUndoSnapshotStaysForItsDay(t *testing.T) {
	t.Parallel()
	for format, want := range map[uint64][]uint64{10: {12, 11, 10, 9, 8, 7, 6, 5}, Format: {12, 11, 10, 9, 8, 7, 6, 1}} {
		f := open(t)
		do(t, f, Upgrade{Format: format}, CreateVolume{User: "ann", Path: "/v", Size: gib}, CreateSnapshot{User: "ann", Path: "/v", Name: "s", UUID: id(100)})
		for i := uint64(1); i <= 12; i++ {
			touch(t, f, "/v")
			do(t, f, Recover{User: "ann", Time: i, Clock: i, Path: "/v", Name: "s", UUID: id(i)})
		}

		do(t, f, Tick{Clock: defaultUndo})
		if got := undoTimes(t, f, "/v"); !slices.Equal(got, want) {
			t.Errorf("format %d keeps the undo snapshots %v, want %v", format, got, want)
		}
		do(t, f, Tick{Clock: defaultUndo + 1})
		if got := undoTimes(t, f, "/v"); slices.Contains(got, 1) {
			t.Errorf("format %d keeps %v after a day", format, got)
		}
	}
}

// One member has an earlier undo snapshot of its own, which must not displace its part of the first set.
func TestOldestUndoSetStaysComplete(t *testing.T) {
	t.Parallel()
	f := newGroup(t)
	do(t, f, newSet("ann", []Volume{volume(t, f, "/db"), volume(t, f, "/log")}, "s", 0, id(100)))
	touch(t, f, "/db")
	do(t, f, Recover{User: "ann", Time: 1, Path: "/db", Name: "s", UUID: id(1)})
	for i := uint64(2); i <= 12; i++ {
		touch(t, f, "/db")
		touch(t, f, "/log")
		do(t, f, RecoverGroup{User: "ann", Time: i, Path: "/db", Name: "s", UUID: id(i)})
	}

	for path, want := range map[string][]uint64{"/db": {2, 1}, "/log": {2}} {
		if got := undoTimes(t, f, path); !slices.Equal(got[maxUndo-1:], want) {
			t.Errorf("%s keeps the undo snapshots %v, want %v last", path, got, want)
		}
	}
}
