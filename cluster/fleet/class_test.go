package fleet_test

import (
	"cmp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/doctor"
	"github.com/localsnap/localsnap/fsm"
)

const spanning promise = "no change of class, zone or replica count leaves a copyset on fewer machines, unless an operator confirms it"

// acceptNarrowClasses lets an operator accept that classes have lost machines while pools moved there.
func (w *world) acceptNarrowClasses() {
	for _, p := range w.state.State().AllPools() {
		if !p.Restored {
			w.apply(fsm.SetPool{Name: p.Name, Class: cmp.Or(p.Class, fsm.DefaultClass), Confirm: true})
		}
	}
}

// beginUneven starts a cluster of three machines, of which the first has three disks.
func (w *world) beginUneven() (first, others []*chunkserver) {
	w.beginOn(3, 4, 3, 1)
	w.still = true
	first = []*chunkserver{w.chunkservers[0], w.newChunkserver(0), w.newChunkserver(0)}
	for _, cs := range first {
		cs.start()
	}
	w.run(w.now+time.Minute, nil)
	return first, w.chunkservers[1:3]
}

// restartWith restarts a chunkserver with other settings.
func (cs *chunkserver) restartWith(change func()) {
	cs.die()
	cs.w.run(cs.w.now+resumed, nil)
	change()
	cs.start()
}

// checkMachines lets moves finish, and checks that every copyset is then on n machines.
func (w *world) checkMachines(n int) {
	w.disturb()
	w.run(w.now+5*time.Minute, nil)
	for _, config := range w.configs() {
		hosts := make(map[string]bool)
		for _, m := range config.Members {
			hosts[w.byID(m.Chunkserver).host] = true
		}
		if len(hosts) != n || len(config.Members) != config.ReplicaCount() {
			w.fail(spanning, "copyset %d is on %d machines, want %d: %s", config.ID, len(hosts), n, shown(config))
		}
	}
}

// checkFinds checks that doctor warns of something.
func (w *world) checkFinds(what string) {
	w.pooled = true // so that doctor gets the pools
	found := w.examine()
	w.pooled = false
	if !slices.ContainsFunc(found, func(f doctor.Finding) bool { return f.Severity == doctor.Warning && strings.Contains(f.What, what) }) {
		w.fail(told, "doctor finds %+v, and not %q", found, what)
	}
}

// The machines get another class one after the other, and the pool stays in the old one.
func TestSpreadSurvivesChangeOfClass(t *testing.T) {
	scenario(t, 2, func(w *world) {
		_, others := w.beginUneven()
		for _, cs := range others {
			cs.restartWith(func() { cs.class = otherClass })
			w.checkMachines(3)
		}
		w.checkFinds("replicas outside class default")
		w.must(fsm.SetPool{Name: fsm.DefaultPool, Class: fsm.DefaultClass, Confirm: true})
		w.checkMachines(1)
		w.checkFinds("all its replicas on one machine")
	})
}

// A lower count removes the replicas that share a machine, even if others are of another class.
func TestSpreadSurvivesLowerCount(t *testing.T) {
	scenario(t, 2, func(w *world) {
		_, others := w.beginUneven()
		w.drain(others[0].id, true)
		w.checkMachines(2)
		others[1].restartWith(func() { others[1].class = otherClass })
		w.checkMachines(2)
		w.must(fsm.SetPool{Name: fsm.DefaultPool, Replicas: 2, Confirm: true})
		w.checkMachines(2)
	})
}

// The disks of one machine claim three zones, and the other machines share one.
func TestSpreadSurvivesChangeOfZone(t *testing.T) {
	scenario(t, 2, func(w *world) {
		first, others := w.beginUneven()
		for i, cs := range slices.Concat(first, others) {
			cs.restartWith(func() { cs.zone = []string{"a", "b", "c", "d", "d"}[i] })
		}
		w.checkMachines(3)
	})
}

// A pool moves to a class on fewer machines only with confirmation.
func TestSpreadSurvivesChangeOfPool(t *testing.T) {
	scenario(t, 2, func(w *world) {
		w.beginUneven()
		for range 3 {
			cs := w.newChunkserver(1)
			cs.class = otherClass
			cs.start()
		}
		w.run(w.now+resumed, nil)
		set := fsm.SetPool{Name: fsm.DefaultPool, Class: otherClass}
		if _, err := w.apply(set); err == nil || !strings.Contains(err.Error(), "span 3 machines") {
			w.fail(spanning, "%+v returns %v", set, err)
		}
		w.checkMachines(3)
		set.Confirm = true
		w.must(set)
		w.checkMachines(1)
	})
}
