package fsm

import (
	"fmt"
	"slices"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// A run spans a deleted volume, but never one with a known writer.
func TestUnfencedRuns(t *testing.T) {
	t.Parallel()
	f := open(t)
	do(t, f, Upgrade{Format: Format}, RegisterChunkserver{Store: id(1), Address: "a"},
		CreatePool{Name: DefaultPool, Copysets: []chunk.Copyset{{Epoch: 1, Members: []chunk.Member{{Chunkserver: 1, State: chunk.InSync}}}}})
	for _, path := range []string{"/a", "/deleted", "/read", "/written", "/b", "/c"} {
		do(t, f, CreateVolume{User: "ann", Path: path, Size: gib})
	}
	do(t, f,
		Delete{User: "ann", Path: "/deleted"},
		Attach{Path: "/read", Gateway: "g", Session: id(1), ReadOnly: true},
		Attach{Path: "/written", Gateway: "g", Session: id(1)},
		Revive{Time: 1 << 50, Chunkservers: 1})

	for limit, want := range map[int][]string{100: {"[/a /read]", "[/b /c]"}, 1: {"[/a]", "[/read]", "[/b]", "[/c]"}} {
		if got := unfencedPaths(t, f, limit); !slices.Equal(got, want) {
			t.Errorf("pages of %d writers have the runs %v, want %v", limit, got, want)
		}
	}
}

// unfencedPaths returns the paths of each run, from all pages.
func unfencedPaths(t *testing.T, f *FSM, limit int) (described []string) {
	err := f.View(func(s *State) error {
		for from := chunk.VolumeID(1); from != 0; {
			var runs []UnfencedRun
			runs, from = s.UnfencedRuns(from, limit)
			for _, run := range runs {
				var paths []string
				for _, a := range run.Placeholders {
					paths = append(paths, s.volume(a.Volume).Path)
				}
				described = append(described, fmt.Sprint(paths))
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return described
}
