package chunkserver

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/store"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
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
		l.await("the upgrade", func() bool { return !h.server.advancing.Load() && h.server.store.Format() >= all })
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

// slowFormat is a disk on which replacing the format file takes until proceed is signaled.
type slowFormat struct {
	vfs.FS
	waiting, proceed chan struct{}
}

func (d slowFormat) Rename(from, to string) error {
	if to == "format" {
		d.waiting <- struct{}{}
		<-d.proceed
	}
	return d.FS.Rename(from, to)
}

// Heartbeats continue while a slow disk gets each new format.
func TestHeartbeatsContinueDuringUpgrade(t *testing.T) {
	t.Parallel()
	useOldFormat(t)
	cell := newCell(t, 1)
	cell.await("a heartbeat, which follows the first format file", func() bool { return cell.beats[1] > 0 })
	disk := slowFormat{vfs.Dir(cell.hosts[0].dir), make(chan struct{}, 2), make(chan struct{})}
	defer close(disk.proceed)
	cell.reopen(1, func(o *store.Options) { o.FS = disk })
	<-cell.hosts[0].server.Joined()
	for format := lastInPlace; format <= store.Newest; format++ {
		var before int
		cell.await("the upgrade to begin", func() bool {
			cell.format, before = format, cell.beats[1]
			return len(disk.waiting) > 0
		})
		cell.await("heartbeats", func() bool { return cell.beats[1] >= before+2 })
		<-disk.waiting
		disk.proceed <- struct{}{}
	}
}
