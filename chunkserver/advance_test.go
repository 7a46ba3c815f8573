package chunkserver

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/store"
)

// A chunkserver says which version of directories it knows, and its own gets that when the
// leader says that all know it.
func TestDirectoryGetsNewVersion(t *testing.T) {
	t.Parallel()
	useOldFormat(t)
	l := newLeader(t)
	h := newHost(t, l.address)
	if said := l.process(1, 0).Format; said != store.Newest {
		t.Errorf("the chunkserver says that it knows version %d", said)
	}
	for _, all := range []int{0, store.Newest - 1, store.Newest} {
		var before int
		l.await("heartbeat", func() bool {
			l.format, before = all, l.beats[1]
			return true
		})
		l.await("two more, the second behind the answer to the first", func() bool { return l.beats[1] > before+1 })
		l.await("the conversion", func() bool { return !h.server.store.Conversion().Active })
		file, err := os.ReadFile(filepath.Join(h.dir, "format"))
		if err != nil {
			t.Fatal(err)
		}
		if version := int(file[8]); (version == store.Newest) != (all == store.Newest) {
			t.Errorf("all know version %d, and the directory has %d", all, version)
		}
	}
}
