package speed

import (
	"slices"
	"testing"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/inventory"
)

// Latencies of a durable write.
const (
	fastSSD  = 100 * time.Microsecond
	hardDisk = 8 * time.Millisecond
)

// millis converts milliseconds.
func millis(values ...float64) (durations []time.Duration) {
	for _, v := range values {
		durations = append(durations, time.Duration(v*float64(time.Millisecond)))
	}
	return durations
}

// Results of probes.
var (
	flashReads    = millis(0.1, 0.1, 0.1, 0.1, 0.2, 0.2, 0.3, 9) // one has waited for a flush
	platterReads  = millis(0.2, 4, 6, 7, 9, 10, 12, 15)          // one has hit a cache
	queuedReads   = millis(1, 2, 3, 3, 4, 4, 5, 5)               // of an SSD that flushes all the time
	networkReads  = millis(1, 1, 1.1, 1.2, 1.2, 1.3, 1.5, 3)
	inMemoryReads = millis(0.1, 0.1, 0.1, 0.1, 0.1, 0.1, 0.1, 0.1)
)

func TestKindsOfDrives(t *testing.T) {
	t.Parallel()
	const unknown = ""
	for _, test := range []struct {
		name, medium   string
		flush, write   float64 // ms; write is that of each request in a large step of a write-back, if there is one
		reads          []time.Duration
		seeks, journal bool // journal: large writes go through it
	}{
		{name: "SSD", medium: inventory.SSD, flush: 2},
		{name: "SSD with slow flushes", medium: inventory.SSD, flush: 6},
		{name: "worn SSD", medium: inventory.SSD, flush: 25, write: 2},
		{name: "hard disk", medium: inventory.HardDisk, flush: 8, seeks: true, journal: true},
		{name: "hard disk with 15,000 rpm", medium: inventory.HardDisk, flush: 4, seeks: true, journal: true},
		{name: "hard disk whose cache needs no flush", medium: inventory.HardDisk, flush: 0.1, write: 0.01, seeks: true},

		{name: "fast virtual disk", medium: unknown, flush: 0.3, reads: flashReads, write: 0.02},
		{name: "cloud volume", medium: unknown, flush: 1, reads: networkReads, write: 0.3},
		{name: "busy SSD on USB", medium: unknown, flush: 2, reads: queuedReads, write: 0.05},
		{name: "SSD with slow flushes on USB", medium: unknown, flush: 6, reads: flashReads, write: 0.1},
		{name: "hard disk on USB", medium: unknown, flush: 8, reads: platterReads, seeks: true, journal: true},
		{name: "hard disk on USB that is still empty", medium: unknown, flush: 8, seeks: true, journal: true},
		{name: "RAID with a battery", medium: unknown, flush: 0.1, reads: platterReads, write: 0.01, seeks: true},
		{name: "RAID whose cache is full of writes", medium: unknown, flush: 0.5, reads: inMemoryReads, write: 3, seeks: true},
		{name: "RAID of fast disks without a cache", medium: unknown, flush: 4, reads: platterReads, write: 1.5, seeks: true, journal: true},
		{name: "hard disk in a hypervisor's page cache", medium: unknown, flush: 8, reads: inMemoryReads, write: 3, seeks: true, journal: true},
	} {
		g, flush := gauge{medium: test.medium}, millis(test.flush)[0]
		g.update(flush)
		for range confirmations {
			g.addProbe(time.Now(), test.reads)
			if test.write > 0 {
				g.addStep(stepRequests, flush+stepRequests*millis(test.write)[0])
			}
			g.addStep(1, flush+time.Second) // proves nothing
		}
		d := g.update(flush)
		if d.seeks != test.seeks || d.PrefersJournal(chunk.MaxOp) != test.journal {
			t.Errorf("%s: %+v prefers the journal: %t", test.name, d, d.PrefersJournal(chunk.MaxOp))
		}
		if due := d.ReplayTime(5000) > 10*time.Second; due != test.seeks {
			t.Errorf("%s: 5,000 records call for a checkpoint: %t", test.name, due)
		}
		if drains := d.WriteBackPace().Requests > 0; drains != (test.seeks || test.medium == unknown && flush > diskAccess) {
			t.Errorf("%s: write-back drains the cache: %t", test.name, drains)
		}
	}
}

// A latency that varies around a threshold changes the mode once.
func TestLatencyHasHysteresis(t *testing.T) {
	t.Parallel()
	for threshold, mode := range map[time.Duration]func(Drive) bool{
		slowFlush:  func(d Drive) bool { return d.slow },
		diskAccess: func(d Drive) bool { return d.seeks },
	} {
		var g gauge
		var got []bool
		for _, percent := range []time.Duration{90, 110, 90, 110, 80, 70, 90} {
			got = append(got, mode(g.update(threshold*percent/100)))
		}
		if want := []bool{false, true, true, true, true, false, false}; !slices.Equal(got, want) {
			t.Errorf("around %v, the modes are %v, want %v", threshold, got, want)
		}
	}
}

// Only a series of probes reverses a verdict. A change of the flush, which load can cause, only calls for one.
func TestVerdictHasHysteresis(t *testing.T) {
	t.Parallel()
	var g gauge
	now := time.Unix(1e9, 0)
	probe := func(latency time.Duration, reads []time.Duration, seeks, again bool) {
		t.Helper()
		g.update(latency)
		g.addProbe(now, reads)
		if d := g.update(latency); d.seeks != seeks || g.wantsProbe(now) != again {
			t.Fatalf("the drive seeks: %t, want %t; another probe is due: %t, want %t", d.seeks, seeks, g.wantsProbe(now), again)
		}
	}
	probe(hardDisk, flashReads, true, true)
	probe(hardDisk, flashReads, true, true)
	probe(hardDisk, platterReads, true, false)
	probe(hardDisk, flashReads, true, true)
	probe(hardDisk, networkReads, true, false)
	probe(hardDisk, flashReads, true, true)
	probe(hardDisk, flashReads, false, false)
	probe(hardDisk, platterReads, false, true)
	probe(hardDisk, flashReads, false, false)
	if !g.wantsProbe(now.Add(probePeriod)) {
		t.Error("no probe is due after a period")
	}
	g.update(fastSSD)
	if d := g.update(hardDisk); d.seeks || !g.wantsProbe(now) {
		t.Errorf("after the flush has become slow: %+v; a probe is due: %t", d, g.wantsProbe(now))
	}
	for range confirmations { // an SSD under load
		probe(hardDisk, queuedReads, false, true)
		probe(hardDisk, millis(0.1, 0.2, 2, 3, 3, 4, 4, 5), false, false)
	}
}

func TestFlushOfHardDiskStartsNoProbes(t *testing.T) {
	t.Parallel()
	var g gauge
	now := time.Now()
	g.update(8 * time.Millisecond)
	g.addProbe(now, platterReads)
	for _, flush := range millis(2, 7, 3, 8) {
		if d := g.update(flush); !d.seeks || g.wantsProbe(now.Add(probePeriod/2)) {
			t.Fatalf("after a flush of %v: %+v, or a probe is due", flush, d)
		}
	}
}

// A drive whose probes prove nothing is soon probed no more often than any other.
func TestUnclearProbesBackOff(t *testing.T) {
	t.Parallel()
	var g gauge
	start, early, late := time.Unix(1e9, 0), 0, 0
	for now := start; now.Sub(start) < 12*probePeriod; now = now.Add(probePause) {
		if !g.wantsProbe(now) {
			continue
		}
		g.addProbe(now, networkReads)
		if now.Sub(start) < 2*probePeriod {
			early++
		} else {
			late++
		}
	}
	if early < 5 || early > 12 || late != 10 {
		t.Errorf("%d probes in two periods, and %d in the next ten", early, late)
	}
}
