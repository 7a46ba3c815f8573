package fsm

import (
	"slices"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

func TestPositions(t *testing.T) {
	t.Parallel()
	f := degraded(t, 1) // in epoch 2, with chunkserver 2 out
	at := func(cs chunk.ChunkserverID, epoch chunk.Epoch, lsn chunk.LSN) ReplicaPosition {
		return ReplicaPosition{Chunkserver: cs, Epoch: epoch, End: chunk.Position{Epoch: 1, LSN: lsn}}
	}
	record := func(p ...ReplicaPosition) Command { return RecordPositions{p} }
	next := func(epoch chunk.Epoch, members ...string) Command {
		return Reconfigure{Copysets: []chunk.Copyset{counted(2, epoch, members...)}}
	}
	rollback := AcceptLoss{Lost: []chunk.ChunkserverID{1, 2}, Confirm: true, RolledBack: []chunk.CopysetID{0}, Successors: []Successor{{Epoch: 4, Chunkserver: 1, Incarnation: 9}}}
	for _, step := range []struct {
		name    string
		command Command
		want    []ReplicaPosition
	}{
		{"a report of the previous epoch counts", record(at(1, 2, 7), at(2, 1, 5)), []ReplicaPosition{at(1, 2, 7), at(2, 1, 5)}},
		{"a delayed one does not lower the position", record(at(1, 2, 6), at(3, 2, 9)), []ReplicaPosition{at(1, 2, 7), at(2, 1, 5)}},
		{"a resync forgets it", next(3, "1:i", "2:s"), []ReplicaPosition{at(1, 2, 7)}},
		{"the resync ends", next(4, "1:i", "2:i"), []ReplicaPosition{at(1, 2, 7)}},
		{"a report from before the resync is ignored", record(at(2, 1, 6)), []ReplicaPosition{at(1, 2, 7)}},
		{"an accepted loss forgets all", rollback, nil},
		{"a report from before the loss is ignored", record(at(1, 4, 8)), nil},
		{"a later one counts", record(at(1, 6, 3)), []ReplicaPosition{at(1, 6, 3)}},
		{"a revival forgets all", Revive{Time: 1 << 50, Chunkservers: 2}, nil},
	} {
		do(t, f, step.command)
		if got := ask(t, f, func(s *State) ([]ReplicaPosition, error) { return s.Positions(0), nil }); !slices.Equal(got, step.want) {
			t.Fatalf("%s: the positions are %v, want %v", step.name, got, step.want)
		}
	}
}

func TestPredates(t *testing.T) {
	t.Parallel()
	f := degraded(t, 1)
	do(t, f, CreateVolume{User: "ann", Path: "/a", Size: gib}, Attach{Path: "/a"})
	for name, c := range map[string]struct {
		attachment uint64
		epochs     map[chunk.CopysetID]chunk.Epoch
		want       bool
	}{
		"current":          {1, map[chunk.CopysetID]chunk.Epoch{0: 2}, false},
		"later attachment": {2, nil, true},
		"later epoch":      {0, map[chunk.CopysetID]chunk.Epoch{0: 3}, true},
		"later copyset":    {0, map[chunk.CopysetID]chunk.Epoch{1: 1}, true},
	} {
		if got := ask(t, f, func(s *State) (bool, error) { return s.Predates(c.attachment, c.epochs), nil }); got != c.want {
			t.Errorf("%s: Predates = %v", name, got)
		}
	}
}

func TestRejectionLastsUntilRevival(t *testing.T) {
	t.Parallel()
	f, c := degraded(t, 1), RejectChunkserver{Store: id(500), Address: "n0"}
	rejected := func(c RejectChunkserver) bool {
		return ask(t, f, func(s *State) (bool, error) { return s.Rejected(c), nil })
	}
	do(t, f, c, c)
	if !rejected(c) || rejected(RejectChunkserver{Store: c.Store, Address: "elsewhere"}) {
		t.Error("the rejection does not apply to exactly the store at that address")
	}
	do(t, f, Revive{Time: 1 << 50, Chunkservers: 2})
	if rejected(c) {
		t.Error("the rejection outlasts a revival")
	}
}
