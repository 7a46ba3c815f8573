package measure

import (
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/fsm"
)

func TestRebuildEstimate(t *testing.T) {
	t.Parallel()
	set := func(states ...chunk.MemberState) (c plannedCopyset) {
		for i, state := range states {
			c.Members = append(c.Members, chunk.Member{Chunkserver: chunk.ChunkserverID(i + 1), State: state})
		}
		return c
	}
	const in, syncing, out = chunk.InSync, chunk.Syncing, chunk.Out
	// One resync of 100 bytes has finished, and the second is half done.
	presences := map[chunk.ChunkserverID]cluster.Presence{
		1: {Capacity: 1000}, 2: {Capacity: 1000}, 3: {Capacity: 1000},
		4: {Capacity: 1000, Rebuild: cluster.Rebuild{Finished: 1, Running: 1, Received: 150, Left: 50, Rate: 25}},
	}
	staying := fsm.Chunkserver{ID: 1}
	for name, test := range map[string]struct {
		copysets []plannedCopyset
		first    fsm.Chunkserver
		want     *client.Rebuild
	}{
		"healthy":            {[]plannedCopyset{set(in, in, in)}, staying, nil},
		"waiting for a disk": {[]plannedCopyset{set(in, in, out)}, staying, nil},
		"replacement": {[]plannedCopyset{set(in, in, in), set(in, in, syncing), set(in, in, out), set(in, in), set()}, staying,
			&client.Rebuild{Copysets: 3, Done: 150, Total: 400, Rate: 25, Remaining: 10e6, Missing: true}},
		"drain": {[]plannedCopyset{set(in, in, in, syncing), set(in, in, in)}, fsm.Chunkserver{ID: 1, Draining: true},
			&client.Rebuild{Copysets: 2, Done: 150, Total: 300, Rate: 25, Remaining: 6e6}},
		"change of class": {[]plannedCopyset{set(in, in, in, syncing), set(in, in, in)}, fsm.Chunkserver{ID: 1, Class: "hdd"},
			&client.Rebuild{Copysets: 2, Done: 150, Total: 300, Rate: 25, Remaining: 6e6}},
		"new disk": {append(slices.Repeat([]plannedCopyset{set(in, in, in)}, 7), set(in, in, in, syncing)), staying,
			&client.Rebuild{Copysets: 6, Done: 150, Total: 700, Rate: 25, Remaining: 22e6}},
	} {
		got := renderRebuild(test.copysets, []fsm.Chunkserver{test.first, {ID: 2}, {ID: 3}, {ID: 4}}, presences)
		if diff := cmp.Diff(test.want, got); diff != "" {
			t.Errorf("%s (-want +got):\n%s", name, diff)
		}
	}
}
