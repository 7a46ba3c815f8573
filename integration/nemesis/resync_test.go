package nemesis

import (
	"context"
	"testing"
	"time"

	"github.com/localsnap/localsnap/integration/testkit/polltest"
)

// oldData is the number of bytes in the volume before a chunkserver goes down.
const oldData = 256 << 20

// writeOld fills the start of a volume with data that is mostly not overwritten later.
func writeOld(t *testing.T, d *disk) {
	t.Helper()
	const step = 1 << 20
	p := make([]byte, step)
	for off := uint64(0); off < oldData; off += step {
		for i := range uint64(step / sectorSize) {
			stamp{2, off/sectorSize + i, 1}.fill(p[i*sectorSize:])
		}
		must(t, d.writeAt(p, off))
	}
}

// sentTo returns the total number of bytes sent to a chunkserver.
func sentTo(t *testing.T, c *process) uint64 {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), patient)
	defer cancel()
	n, err := c.received(ctx)
	must(t, err)
	return n
}

// A chunkserver that missed a minute of writes gets an incremental resync, not a full one.
func TestResyncIsIncremental(t *testing.T) {
	needLong(t)
	f := startFleet(t, layout{chunkservers: 3, gateways: 1})
	const oldVolume = "/old"
	f.createVolume(oldVolume)
	f.createVolume(stampsVolume)
	writeOld(t, f.open(f.gateways[0], oldVolume))
	w := startWriter(t, f.open(f.gateways[0], stampsVolume), newLedger(), 8)
	t.Cleanup(w.stop)
	t.Cleanup(w.disk.close)
	w.goOn()
	c := f.chunkservers[0]
	c.kill()
	away := time.Now()
	polltest.AwaitWithin(t, 3*time.Minute, "a minute of writes", func() bool { return t.Failed() || time.Since(away) > time.Minute })
	w.stop() // so that only the resync sends
	before := sentTo(t, c)
	c.start()
	f.whole(5 * patient)
	sent := sentTo(t, c) - before
	w.checkAll()
	f.verify()
	// The writer's working set, plus the overhead of comparing the remaining data.
	missed := writerSectors() * sectorSize
	t.Logf("%d bytes were sent for %d that were missed, of %d", sent, missed, oldData+missed)
	if sent < missed/2 || sent > 4*missed+oldData/16 {
		t.Errorf("%d bytes were sent for %d that were missed", sent, missed)
	}
}

// With an operator's limit, a resync less than doubles write latency. Without one, it would end
// within its first second, in which it does not yield to clients.
func TestResyncWriteLatency(t *testing.T) {
	needLong(t)
	f := startFleet(t, layout{chunkservers: 3, gateways: 1})
	f.cli("chunkserver limit --rebuild 16M")
	const oldVolume = "/old"
	f.createVolume(oldVolume)
	f.createVolume(stampsVolume)
	w := startWriter(t, f.open(f.gateways[0], stampsVolume), newLedger(), 4)
	t.Cleanup(w.stop)
	t.Cleanup(w.disk.close)
	w.goOn()
	w.reset()
	w.goOn()
	normal := w.median()
	c := f.chunkservers[0]
	c.kill()
	writeOld(t, f.open(f.gateways[0], oldVolume)) // the chunkserver misses all of this
	before := sentTo(t, c)
	c.start()
	polltest.AwaitWithin(t, patient, "the resync to begin", func() bool { return sentTo(t, c)-before > oldData/64 })
	w.reset()
	f.whole(10 * patient)
	during := w.median()
	w.stop()
	w.checkAll()
	f.verify()
	t.Logf("median latency: %v normally, %v during the resync", normal, during)
	if during >= 2*normal {
		t.Errorf("median latency is %v during a resync and %v without one", during, normal)
	}
}
