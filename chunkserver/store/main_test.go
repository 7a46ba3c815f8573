package store

import (
	"math/rand/v2"
	"os"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/chunkserver/store/journal"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
	"github.com/localsnap/localsnap/chunkserver/store/vfs/vfstest"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

func TestMain(m *testing.M) {
	buffer.Spoil(true)
	goleak.VerifyTestMain(m)
}

// small makes a store that is quick to create and to fill.
var small = Options{
	SegmentBytes:    256 << 10,
	CheckpointBytes: -1,
	QueueBytes:      1 << 20,
	CacheBytes:      4 << 20,
	ReserveBytes:    1 << 20,
	ScrubBytes:      -1,
	Medium:          inventory.SSD,
	latency:         fixedLatency(fastSSD),
	driveLatency:    fastSSD,
}

// Latencies of a durable write.
const (
	fastSSD     = 100 * time.Microsecond
	consumerSSD = 2 * time.Millisecond
	hardDisk    = 8 * time.Millisecond
)

// fixedLatency returns a value for Options.latency.
func fixedLatency(latency time.Duration) func(*journal.Journal) time.Duration {
	return func(*journal.Journal) time.Duration { return latency }
}

// withLatency puts a store on the usual kind of drive for a latency.
func withLatency(latency time.Duration) func(*Options) {
	return func(o *Options) {
		o.Medium, o.latency, o.driveLatency = inventory.SSD, fixedLatency(latency), latency
		if latency >= hardDisk {
			o.Medium = inventory.HardDisk
		}
	}
}

// weight returns long, or short if the tests run with -short.
func weight(long, short int) int {
	if tier.Short() {
		return short
	}
	return long
}

// fileSystems returns the mkfs commands to test with: only the first with -short.
func fileSystems(mkfs ...[]string) [][]string { return mkfs[:weight(len(mkfs), 1)] }

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// quickDir returns a directory in memory if there is enough space. It suits tests that need
// real files but not disk latency.
func quickDir(t testing.TB) string {
	t.Helper()
	const memory = "/dev/shm"
	if space, err := vfs.Dir(memory).Space(); err != nil || space.Free.Bytes < 1<<30 {
		return t.TempDir()
	}
	dir, err := os.MkdirTemp(memory, "localsnap-test-")
	must(t, err)
	t.Cleanup(func() { must(t, os.RemoveAll(dir)) })
	return dir
}

func mustOpen(t testing.TB, dir string, opts Options) *Store {
	t.Helper()
	s, err := Open(dir, opts)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { s.Close() })
	return s
}

func newRand(seed uint64) *rand.Rand { return rand.New(rand.NewPCG(seed, 0)) }

// seeded returns random numbers that the flag -seed repeats.
func seeded(t *testing.T) *rand.Rand {
	t.Helper()
	seed := *histSeed
	t.Logf("seed %d", seed)
	return newRand(seed)
}

func onDisk(d *vfstest.Disk) Options {
	o := small
	o.FS = d
	return o
}

// shortLived is onDisk for tests that open many stores, and write little to each.
func shortLived(d *vfstest.Disk) Options {
	o := onDisk(d)
	o.SegmentBytes = 64 << 10
	return o
}
