package nemesis

import (
	"fmt"
	"os"
	"path/filepath"
	"sync/atomic"
	"syscall"
	"testing"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
)

// All chunkservers lose power at once under large writes. In every other round, one of them has just
// returned and needs a resync. With -previous, they begin with that version, and each failure
// upgrades one of them.
func TestPowerFailures(t *testing.T) {
	l := layout{chunkservers: 3, gateways: 1, small: true}
	if *previous == "" {
		needLong(t)
	} else {
		needNamespaces(t)
		l.program = os.Getenv(previousVariable)
	}
	for _, l.fileSystem = range []string{"ext4", "xfs"} {
		t.Run(l.fileSystem, func(t *testing.T) {
			f := startFleet(t, l)
			f.createVolume("/large")
			w := &streamer{t: t, disk: f.open(f.gateways[0], "/large")}
			f.whole(patient)
			for round := range 6 {
				victim := f.chunkservers[round%3]
				w.during(func() {
					if round%2 == 1 {
						cutPower(t, victim)
						w.goOn()
						victim.start()
					}
					w.goOn()
					cutPower(t, f.chunkservers...)
					w.stopped.Store(true) // later writes would replace lost data
					victim.program = os.Getenv(binaryVariable)
					for _, c := range f.chunkservers {
						c.start()
					}
					f.whole(patient)
				})
				w.check()
			}
			f.allRun()
			f.verify()
		})
	}
}

// cutPower kills chunkservers that have small disks. Their file systems lose the page cache and all
// metadata that was not synced, such as the extents of new data. The cache of a drive is not simulated.
func cutPower(t *testing.T, chunkservers ...*process) {
	t.Helper()
	const shutdown, withoutLogFlush, loopMajor = 0x8004587d, 2, 7 // FS_IOC_SHUTDOWN
	for _, c := range chunkservers {
		c.signal(syscall.SIGSTOP)
	}
	for _, c := range chunkservers {
		c.kill()
		dir := filepath.Dir(c.dir)
		var stat unix.Stat_t
		must(t, unix.Stat(dir, &stat))
		if unix.Major(stat.Dev) != loopMajor {
			t.Fatalf("%s is not on a loop device", dir)
		}
		root, err := os.Open(dir)
		must(t, err)
		must(t, unix.IoctlSetPointerInt(int(root.Fd()), shutdown, withoutLogFlush))
		must(t, root.Close())
		unmount(t, dir)
		must(t, os.Remove(dir)) // also unmounts it in the mount namespaces of the other processes
		must(t, os.Mkdir(dir, 0o755))
		must(t, tool("", "mount", "-o", "loop", dir+".img", dir))
	}
}

// A streamer writes extents of one to four parts, which are spread over a volume.
type streamer struct {
	t       *testing.T
	disk    *disk
	ops     [256]uint64 // the last acknowledged write of each extent
	issued  atomic.Uint64
	stopped atomic.Bool
}

// extent returns the offset of an extent, and a buffer of its size.
func (w *streamer) extent(i int) (off uint64, p []byte) {
	return w.disk.size / uint64(len(w.ops)) * uint64(i), make([]byte, (1+i%4)*chunk.PartSize)
}

// during keeps writes in flight while do runs, and then waits for them.
func (w *streamer) during(do func()) {
	const depth = 16
	var workers errgroup.Group
	w.stopped.Store(false)
	for first := range depth {
		workers.Go(func() error {
			for i := first; !w.stopped.Load(); i = (i + depth) % len(w.ops) {
				off, p := w.extent(i)
				op := w.issued.Add(1)
				for at := 0; at < len(p); at += sectorSize {
					stamp{1, (off + uint64(at)) / sectorSize, op}.fill(p[at:])
				}
				if err := w.disk.writeAt(p, off); err != nil {
					return fmt.Errorf("write extent %d: %w", i, err)
				}
				w.ops[i] = op
			}
			return nil
		})
	}
	do()
	w.stopped.Store(true)
	must(w.t, workers.Wait())
}

// goOn waits for further writes.
func (w *streamer) goOn() {
	enough := w.issued.Load() + uint64(len(w.ops))/2
	polltest.AwaitWithin(w.t, patient, "writes to continue", func() bool { return w.issued.Load() >= enough })
}

// check compares each extent with its last write.
func (w *streamer) check() {
	for i, want := range w.ops {
		off, p := w.extent(i)
		must(w.t, w.disk.readAt(p, off))
		for at := 0; at < len(p); at += sectorSize {
			if op, err := readStamp(p[at:][:sectorSize], 1, (off+uint64(at))/sectorSize); op != want || err != nil {
				w.t.Fatalf("offset %d of extent %d holds op %d instead of %d: %v", at, i, op, want, err)
			}
		}
	}
}
