package coordinator

import (
	"maps"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/fsm"
)

// Chunkservers of older versions can't tell what differs: every chunk may that there is, and no
// other is told, however many pages it takes.
func TestDiffOfOlderChunkservers(t *testing.T) {
	virtual(t, func(t *testing.T) {
		r := newRig(t)
		c, _ := r.lead()
		const chunks = maxGuessed + 5
		id := r.makeVolume(c, "/v", chunks)
		var view *chunk.View
		if err := c.Read(t.Context(), func(s *fsm.State) error {
			content, err := s.ContentOf(fsm.Root, "/v", "")
			view = content.View
			return err
		}); err != nil {
			t.Fatal(err)
		}
		told, pages := make(map[uint32]chunk.BlockSet), 0
		for from, until := uint32(2), uint32(chunks+100); from < until; pages++ {
			d, err := c.Diff(t.Context(), id, view, nil, from, until)
			if err != nil || d.From != from || d.Next <= from {
				t.Fatalf("diff from %d on: %d to %d, %v", from, d.From, d.Next, err)
			}
			maps.Insert(told, d.Chunks())
			from = d.Next
		}
		if len(told) != chunks-2 || told[chunks-1][7] != ^uint64(0) || pages != 2 {
			t.Errorf("%d pages list %d chunks, want %d", pages, len(told), chunks-2)
		}
	})
}
