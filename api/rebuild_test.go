package api

import (
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/fsm"
)

func TestRebuildEstimate(t *testing.T) {
	t.Parallel()
	set := func(states ...chunk.MemberState) (c chunk.Copyset) {
		for i, state := range states {
			c.Members = append(c.Members, chunk.Member{Chunkserver: chunk.ChunkserverID(i + 1), State: state})
		}
		return c
	}
	const in, syncing, out = chunk.InSync, chunk.Syncing, chunk.Out
	// One resync of 100 bytes has finished, and the second is half done.
	presences := map[chunk.ChunkserverID]cluster.Presence{4: {Rebuild: cluster.Rebuild{Finished: 1, Running: 1, Received: 150, Left: 50, Rate: 25}}}
	for name, test := range map[string]struct {
		copysets []chunk.Copyset
		draining bool
		want     *client.Rebuild
	}{
		"healthy":            {[]chunk.Copyset{set(in, in, in)}, false, nil},
		"waiting for a disk": {[]chunk.Copyset{set(in, in, out)}, false, nil},
		"replacement": {[]chunk.Copyset{set(in, in, in), set(in, in, syncing), set(in, in, out), set(in, in), set()}, false,
			&client.Rebuild{Copysets: 3, Done: 150, Total: 400, Rate: 25, Remaining: 10e6, Missing: true}},
		"drain": {[]chunk.Copyset{set(in, in, in, syncing), set(in, in, in)}, true,
			&client.Rebuild{Copysets: 2, Done: 150, Total: 300, Rate: 25, Remaining: 6e6}},
	} {
		got := renderRebuild(test.copysets, []fsm.Chunkserver{{ID: 1, Draining: test.draining}}, presences)
		if diff := cmp.Diff(test.want, got); diff != "" {
			t.Errorf("%s (-want +got):\n%s", name, diff)
		}
	}
}
