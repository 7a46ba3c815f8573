package fleet_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/doctor"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/fsm"
)

// TestSlowPrimary: a chunkserver whose disk is slow time and again leads no copyset while it
// is. Nor does it between two such times, once that is known of it: copysets would get one
// primary after the other.
func TestSlowPrimary(t *testing.T) {
	t.Parallel()
	state := fsm.NewTrial()
	for seed := range uint64(3) { // own seed: the story is written for these clusters
		if _, err := (schedule{seed: seed}).inWorld(state, nil, slowAgainAndAgain); err != nil {
			t.Errorf("schedule %d: %v", seed, err)
		}
	}
}

func slowAgainAndAgain(w *world) {
	w.copysets, w.busy, w.lazy = 16, 16, 2*time.Second // enough for the work to be shared
	w.tight = false                                    // no member is chosen for lack of room elsewhere
	w.begin()
	cs := w.byID(w.configs()[0].Primary)
	led := func() (led []chunk.CopysetID) {
		for _, config := range w.configs() {
			if config.Primary == cs.id {
				led = append(led, config.ID)
			}
		}
		return led
	}
	for i := range 5 {
		cs.slow = sluggish
		w.run(w.now+resumed, nil)
		if ids := led(); len(ids) > 0 {
			w.fail(unhurt, "chunkserver %d, whose disk is slow, still leads copysets %v", cs.id, ids)
		}
		cs.slow = 0
		if w.run(w.now+2*resumed, func() bool { return i > 0 && len(led()) > 0 }) {
			w.fail(unhurt, "chunkserver %d, whose disk was slow %d times, leads copysets %v again", cs.id, i+1, led())
		}
	}
}

const (
	demoted  promise = "within a minute, a disk ten times slower than the others is no primary and leaves the in-sync sets that can spare it"
	singly   promise = "one slow disk is evicted at a time, and with growing backoff"
	tolerant promise = "no disk is evicted because all are slow or busy, or if the operator has turned that off"
)

// hanging is the latency of a disk that completes nothing.
const hanging = time.Hour

// demoted reports whether the leader has demoted a chunkserver for its slow disk.
func (w *world) demoted(id chunk.ChunkserverID) bool {
	return w.leader.fleet.Presences(w.leader.time())[id].Latency > 0
}

// load lets time pass under continuous I/O, until stop returns true.
func (w *world) load(d time.Duration, stop func() bool) bool {
	for end := w.now + d; w.now < end; {
		w.stir()
		w.run(w.now+time.Second, nil)
		if stop != nil && stop() {
			return true
		}
	}
	return false
}

// roles counts the copysets in which a chunkserver is the primary, in sync and out.
func (w *world) roles(cs *chunkserver) (primary, inSync, out int) {
	for _, config := range w.configs() {
		if m := config.Member(cs.id); m != nil {
			primary, inSync, out = primary+count(config.Primary == cs.id), inSync+count(m.State == chunk.InSync), out+count(m.State == chunk.Out)
		}
	}
	return primary, inSync, out
}

// tenfold is the added latency that makes a simulated disk ten times slower, once all have baseline.
const (
	baseline = 9 * time.Millisecond
	tenfold  = 100 * time.Millisecond
)

// beginSlowly is beginOn for six disks whose latency varies little.
func (w *world) beginSlowly(replicas int) {
	w.beginOn(replicas, 8, 6, 1)
	for _, cs := range w.chunkservers {
		cs.slow = baseline
	}
	w.load(10*time.Second, nil)
}

func TestSlowDisk(t *testing.T) {
	scenario(t, 2, func(w *world) {
		w.beginSlowly(3)
		cs := w.byID(w.configs()[0].Primary)
		cs.slow = tenfold
		evicted := func() bool { _, inSync, out := w.roles(cs); return inSync == 0 && out > 0 }
		if !w.load(time.Minute, evicted) {
			w.fail(demoted, "chunkserver %d is still in sync: %v", cs.id, w.configs())
		}
		var last time.Duration
		for range 2 {
			began := w.now
			if !w.run(w.now+complete, func() bool { return !evicted() }) || w.now-began < last+time.Minute {
				w.fail(singly, "chunkserver %d was out for %v, and before that for %v", cs.id, w.now-began, last)
			}
			last = w.now - began
			if !w.load(2*time.Minute, func() bool { primary, _, _ := w.roles(cs); return primary > 0 || evicted() }) || !evicted() {
				w.fail(demoted, "chunkserver %d is still slow, and back in service: %v", cs.id, w.configs())
			}
		}
		for _, cs := range w.chunkservers {
			cs.slow = 0
		}
		w.calm()
	})
}

func TestSlowDiskOfTwo(t *testing.T) {
	scenario(t, 1, func(w *world) {
		w.beginSlowly(2)
		cs := w.byID(w.configs()[0].Primary)
		cs.slow = tenfold
		w.load(time.Minute, nil)
		if primary, _, _ := w.roles(cs); primary > 0 {
			w.fail(demoted, "chunkserver %d is the primary of %d copysets", cs.id, primary)
		}
		if _, _, out := w.roles(cs); out > 0 {
			w.fail(paired, "chunkserver %d is out of %d copysets", cs.id, out)
		}
	})
}

// The last two of three replicas stay in sync even if one hangs or takes seconds for each write, so
// doctor must report that disk until it recovers.
func TestDoctorFindsHungDisk(t *testing.T) {
	for _, latency := range []time.Duration{hanging, 8 * time.Second} {
		t.Run(latency.String(), func(t *testing.T) {
			scenario(t, 1, func(w *world) {
				reported := func() bool {
					return slices.ContainsFunc(w.examine(), func(f doctor.Finding) bool {
						return f.Severity == doctor.Problem && strings.Contains(f.What, "has stalled writes")
					})
				}
				w.beginOn(3, 1, 3, 1)
				w.chunkservers[0].die()
				w.load(resumed, nil)
				w.chunkservers[1].slow = latency
				if !w.load(2*resumed, reported) {
					w.fail(told, "doctor finds %+v", w.examine())
				}
				w.chunkservers[1].slow = baseline
				w.load(resumed, nil)
				if latency != hanging && w.load(resumed, reported) {
					w.fail(truthful, "after the disk has recovered, doctor finds %+v", w.examine())
				}
			})
		})
	}
}

func TestTwoSlowDisks(t *testing.T) {
	scenario(t, 1, func(w *world) {
		w.beginSlowly(3)
		a, b := w.chunkservers[0], w.chunkservers[3]
		a.slow, b.slow = tenfold, tenfold
		w.load(90*time.Second, nil)
		aPrimary, _, aOut := w.roles(a)
		bPrimary, _, bOut := w.roles(b)
		if aPrimary+bPrimary > 0 || (aOut > 0) == (bOut > 0) {
			w.fail(singly, "chunkservers %d and %d are slow: %v", a.id, b.id, w.configs())
		}
	})
}

func TestSlowDiskTolerated(t *testing.T) {
	for name, slow := range map[string]func(w *world){
		"turned off": func(w *world) { w.chunkservers[0].slow = tenfold },
		"all slow": func(w *world) {
			for _, cs := range w.chunkservers {
				cs.slow = tenfold
			}
		},
		"all busy, one stalls": func(w *world) {
			for _, cs := range w.chunkservers {
				cs.slow = 2 * time.Second
			}
			w.load(10*time.Second, nil)
			w.chunkservers[0].slow = 6 * time.Second
		},
	} {
		t.Run(name, func(t *testing.T) {
			scenario(t, 1, func(w *world) {
				w.keepSlow = name == "turned off"
				w.beginSlowly(3)
				epochs := w.tally.Epochs
				slow(w)
				if w.load(time.Minute, func() bool { return w.tally.Epochs > epochs }) {
					w.fail(tolerant, "the configurations have changed: %v", w.configs())
				}
			})
		})
	}
}
