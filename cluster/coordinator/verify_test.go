package coordinator

import (
	"maps"
	"slices"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/fsm"
)

func TestJudge(t *testing.T) {
	t.Parallel()
	settled := func(lsn chunk.LSN, sum byte) *wire.Digested {
		return &wire.Digested{LSN: lsn, Settled: true, Layers: 1, Sum: [16]byte{sum}}
	}
	for _, tc := range []struct {
		name   string
		copies [3]*wire.Digested
		out    chunk.ChunkserverID
		want   cluster.Verdict
	}{
		{"equal", [3]*wire.Digested{settled(5, 1), settled(5, 1), settled(5, 1)}, 0, cluster.Identical},
		{"other layers", [3]*wire.Digested{settled(5, 1), settled(5, 1), settled(5, 2)}, 0, cluster.Differing},
		{"other layers of one that is out", [3]*wire.Digested{settled(5, 1), settled(5, 1), settled(5, 2)}, 3, cluster.Identical},
		{"no answer of one that is out", [3]*wire.Digested{settled(5, 1), nil, settled(5, 1)}, 2, cluster.Identical},
		{"no answer", [3]*wire.Digested{settled(5, 1), nil, settled(5, 2)}, 0, cluster.Unheard},
		{"no first answer", [3]*wire.Digested{nil, settled(5, 1), settled(5, 1)}, 0, cluster.Unheard},
		{"other histories", [3]*wire.Digested{settled(5, 1), settled(6, 1), settled(5, 1)}, 0, cluster.Unsettled},
		{"other layers, but other histories as well", [3]*wire.Digested{settled(5, 1), settled(5, 2), settled(6, 1)}, 0, cluster.Unsettled},
		{"being written", [3]*wire.Digested{{LSN: 5}, {LSN: 5}, {LSN: 5}}, 0, cluster.Unsettled},
	} {
		t.Run(tc.name, func(t *testing.T) {
			t.Parallel()
			var config chunk.Copyset
			copies := make(map[copyID]wire.Digested)
			for i, c := range tc.copies {
				m := chunk.Member{Chunkserver: chunk.ChunkserverID(i + 1), State: chunk.InSync}
				if m.Chunkserver == tc.out {
					m.State = chunk.Out
				}
				config.Members = append(config.Members, m)
				if c != nil {
					copies[copyID{m.Chunkserver, 0}] = *c
				}
			}
			if got := judge(config, copies); got != tc.want {
				t.Errorf("got %d, want %d", got, tc.want)
			}
		})
	}
}

func TestDigestsOfPagesAddUp(t *testing.T) {
	sums := []wire.Digested{
		{Copyset: 0, LSN: 5, Settled: true, Layers: 1, Sum: [16]byte{1}},
		{Copyset: 1, LSN: 5, Settled: true},
		{Copyset: 2, Settled: true},
	}
	addDigests(sums, []wire.Digested{
		{Copyset: 1, LSN: 6, Settled: true},
		{Copyset: 0, LSN: 5, Settled: true, Layers: 2, Sum: [16]byte{3}},
	})

	// Copyset 1 was written between the pages, and the replica of copyset 2 was dropped.
	want := []wire.Digested{{Copyset: 0, LSN: 5, Settled: true, Layers: 3, Sum: [16]byte{2}}, {Copyset: 1, LSN: 5}, {Copyset: 2}}
	if !slices.Equal(sums, want) {
		t.Errorf("the sums are %v, want %v", sums, want)
	}
}

func TestDigestRequestsCoverEachVolume(t *testing.T) {
	virtual(t, func(t *testing.T) {
		r := newRig(t)
		c, _ := r.lead()
		var want, got []chunk.VolumeID
		for _, path := range []string{"/a", "/b", "/c", "/d", "/e"} {
			want = append(want, r.makeVolume(c, path, 0))
		}

		var requests []wire.Digest
		r.node.ReadLocal(func(s *fsm.State) error {
			requests = digestRequests(s, 2)
			return nil
		})
		for _, request := range requests {
			got = append(got, slices.Sorted(maps.Keys(request.Roots))...)
		}
		if len(requests) != 3 || !slices.Equal(got, want) {
			t.Errorf("%d requests cover the volumes %v, want 3 for %v", len(requests), got, want)
		}
	})
}
