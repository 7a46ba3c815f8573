package fleet

import (
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

func TestRestoreBesideGaps(t *testing.T) {
	t.Parallel()
	sound := func(epoch chunk.Epoch, lsn chunk.LSN) wire.Sealed {
		return wire.Sealed{Epoch: epoch, LSN: lsn, Whole: true, InSync: epoch}
	}
	with := func(gap chunk.Gap, end wire.Sealed) wire.Sealed {
		end.Gap = gap
		return end
	}
	var (
		truncated = with(chunk.GapAtEnd, sound(3, 5))
		unknown   = wire.Sealed{Gap: chunk.GapAtEnd}
		resyncing = wire.Sealed{Epoch: 3, LSN: 9, Gap: chunk.GapInResync}
	)
	for _, tc := range []struct {
		name     string
		replicas int
		found    []wire.Sealed // of chunkservers 1, 2, ...
		want     string        // the states of those, as in marked; w is the one for which the copyset waits
	}{
		{"one of three is truncated", 3, []wire.Sealed{sound(3, 9), sound(3, 9), truncated}, "pis"},
		{"it ends like the others", 3, []wire.Sealed{sound(3, 5), sound(3, 5), truncated}, "pis"},
		{"it is longer by unacknowledged writes", 3, []wire.Sealed{sound(3, 4), sound(3, 4), truncated}, "pis"},
		{"it has a later epoch", 3, []wire.Sealed{sound(2, 4), sound(2, 4), truncated}, "oow"},
		{"two of three are truncated", 3, []wire.Sealed{sound(3, 9), truncated, truncated}, "owo"},
		{"all are truncated", 3, []wire.Sealed{truncated, truncated, truncated}, "woo"},
		{"other drives of its machine know nothing", 3, []wire.Sealed{sound(3, 9), sound(3, 9), truncated, unknown, unknown}, "pis--"},
		{"one of two is truncated", 2, []wire.Sealed{sound(3, 9), truncated}, "ow"},
		{"its checkpoint predates the copyset", 2, []wire.Sealed{sound(3, 9), unknown}, "ow"},
		{"its resync has begun", 2, []wire.Sealed{sound(3, 9), resyncing}, "ps"},
		{"its resync has begun from a later primary", 2, []wire.Sealed{sound(2, 8), resyncing}, "ow"},
		{"one of two has a corrupt record", 2, []wire.Sealed{sound(3, 9), with(chunk.GapInContent, sound(3, 9))}, "ps"},
		{"the only one has a corrupt record", 1, []wire.Sealed{with(chunk.GapInContent, sound(3, 9))}, "w"},
	} {
		found := make(map[chunk.Member]wire.Sealed)
		for i, end := range tc.found {
			found[chunk.Member{Chunkserver: chunk.ChunkserverID(i + 1), Incarnation: firstProcess}] = end
		}
		next, err := New(Config{Copies: tc.replicas}).Adopt([]chunk.Copyset{{Epoch: 7}}, map[chunk.CopysetID]map[chunk.Member]wire.Sealed{0: found}, false)
		if err != nil {
			t.Errorf("%s: %v", tc.name, err)
			continue
		}
		got := ""
		for i := range tc.found {
			switch m := memberOf(next[0], chunk.ChunkserverID(i+1)); {
			case m.State == chunk.InSync && m.Incarnation == 0:
				got += "w"
			case m.Chunkserver == next[0].Primary:
				got += "p"
			default:
				got += string("-iso"[m.State])
			}
		}
		if got != tc.want {
			t.Errorf("%s: got %s, want %s", tc.name, got, tc.want)
		}
	}
}

// A new replica does not go to an idle drive whose journal device may hang.
func TestHungJournalDeviceGetsNoReplica(t *testing.T) {
	t.Parallel()
	for sibling, want := range map[chunk.ChunkserverID]chunk.ChunkserverID{3: 4, 4: 3} {
		faults := []fault{{sharesMachine, 2, sibling}, {sharesJournal, 2, sibling}, {isStalled, 2, 0}}
		config := marked("p")
		config.SetReplicaCount(2)
		if next, _ := newRig(smallCase{config, 2, faults}).decide(); next.Member(want) == nil {
			t.Errorf("drives 2 and %d share a device: the leader commits %s", sibling, describeConfig(next))
		}
	}
}

// The removal of a drive needs consent if it costs a machine, but not if replicas then share a journal device.
func TestRemovalMayShareJournalDevice(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	faults := []fault{{sharesMachine, 2, 3}, {sharesMachine, 2, 4}, {sharesJournal, 2, 4}, {isDraining, 3, 0}}
	r := newRig(smallCase{marked("pii"), 3, faults})
	r.fleet.chunkservers[3].Removal = fsm.SafeRemoval
	if next, _ := r.decide(); next.Member(4) == nil {
		t.Errorf("the leader commits %s", describeConfig(next))
	}
}
