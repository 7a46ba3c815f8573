package speed

import (
	"bytes"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/chunkserver/store/internal/blockspace"
	"github.com/localsnap/localsnap/chunkserver/store/vfs/vfstest"
)

// A modelFile is a data file in which each byte has the same content.
type modelFile struct {
	seek    time.Duration
	content byte
	reads   atomic.Int64
}

func (f *modelFile) Length() int64 { return minProbeBlocks }

func (f *modelFile) ReadDirect(p []byte, _ blockspace.Addr) error {
	time.Sleep(f.seek)
	f.reads.Add(1)
	copy(p, bytes.Repeat([]byte{f.content}, len(p)))
	return nil
}

// runMeter runs a meter until the test ends, and reports appends to it for a second of virtual time.
func runMeter(t *testing.T, cfg Config, journalFlush time.Duration, onDevice bool) *Meter {
	cfg.Log = slog.New(slog.DiscardHandler)
	cfg.JournalLatency = func() time.Duration { return journalFlush }
	cfg.JournalOnDevice = func() bool { return onDevice }
	m := New(cfg)
	var running sync.WaitGroup
	running.Go(func() { m.Run(t.Context()) })
	t.Cleanup(running.Wait)

	for range time.Second / probePause {
		time.Sleep(probePause)
		synctest.Wait()
		m.Appended()
	}
	return m
}

// A store that only writes finds out within a second whether its drive seeks.
func TestProbes(t *testing.T) {
	t.Parallel()
	const flash = 100 * time.Microsecond
	for _, test := range []struct {
		name, medium string
		flush, seek  time.Duration
		content      byte
		seeks        bool
		probes       int64
	}{
		{"SSD with slow flushes", "", hardDisk, flash, 1, false, confirmations},
		{"hard disk behind a battery", "", fastSSD, hardDisk, 1, true, confirmations},
		{"hard disk", "", hardDisk, hardDisk, 1, true, 1},
		{"thin hard disk with zeros", "", hardDisk, flash, 0, true, 3 * maxProbeAttempts / probeReads}, // the retries back off
		{"known hard disk", inventory.HardDisk, hardDisk, hardDisk, 1, true, 0},
		{"known SSD", inventory.SSD, hardDisk, flash, 1, false, 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			file := &modelFile{seek: test.seek, content: test.content}
			m := runMeter(t, Config{Medium: test.medium, Data: file}, test.flush, false)
			time.Sleep(3 * probePeriod) // an idle drive is not probed
			if d := m.Drive(); d.seeks != test.seeks || file.reads.Load() != test.probes*probeReads {
				t.Errorf("%s: %+v after %d reads", test.name, d, file.reads.Load())
			}
		})
	}
}

// The probes of syncs come quickly until the meter has enough of them. A failed one measures nothing.
func TestSyncProbes(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		working, failing := vfstest.NewDisk(), vfstest.NewDisk()
		for _, disk := range []*vfstest.Disk{working, failing} {
			disk.Interrupt(func(string, string) { time.Sleep(hardDisk) })
		}
		failing.Fail("create")

		m := runMeter(t, Config{Medium: inventory.HardDisk, Dir: working}, fastSSD, true)
		if d := m.Drive(); d.Latency() != hardDisk || d.JournalSeeks() || m.Waiting() != 0 {
			t.Errorf("%+v, with a probe in flight for %v", d, m.Waiting())
		}
		if n := working.Count("sync " + syncProbeFile); n != syncSamples {
			t.Errorf("%d probes in the first second, want %d", n, syncSamples)
		}

		m = runMeter(t, Config{Medium: inventory.HardDisk, Dir: failing}, fastSSD, true)
		if d := m.Drive(); d.Latency() != 0 {
			t.Errorf("after failed probes: %+v", d)
		}
	})
}
