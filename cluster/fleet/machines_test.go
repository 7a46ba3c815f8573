package fleet_test

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/cluster/fleet"
	"github.com/localsnap/localsnap/fsm"
)

const (
	spreadOut promise = "no decision lowers the number of machines among a copyset's members, unless an operator orders it or a lack of space costs the third"
	direct    promise = "while two replicas are in sync, the third is not rebuilt beside one of them if another machine has room on a drive that keeps up"
	rationed  promise = "no more copysets lose a machine for lack of space than necessary, and they return when there is room"
)

// chooseHardware may make the first machine smaller than the others, and limit the rate of rebuilds.
func (w *world) chooseHardware() {
	dice := rand.New(rand.NewPCG(w.seed, 1<<61))
	w.unequal = dice.IntN(2) == 0
	if dice.IntN(4) == 0 {
		w.partTime = time.Duration(1+dice.IntN(10)) * 100 * time.Millisecond
	}
}

// machinesOf returns the number of machines that members are on, as far as the metadata knows.
func (w *world) machinesOf(members []chunk.Member) int {
	hosts, unknown := make(map[string]bool), 0
	for _, m := range members {
		if cs, _ := w.state.State().Chunkserver(m.Chunkserver); cs.Host != "" {
			hosts[cs.Host] = true
		} else {
			unknown++
		}
	}
	return len(hosts) + unknown
}

// checkSpread checks a decision against what the leader knows of the machines and their space.
func (l *leader) checkSpread(before, next chunk.Copyset) {
	w := l.w
	if len(next.Members) == len(before.Members) && slices.EqualFunc(before.Members, next.Members, func(a, b chunk.Member) bool { return a.Chunkserver == b.Chunkserver }) {
		l.checkSecondMachine(before, next)
		return
	}
	l.checkDirect(before, next)
	pool, _ := w.poolOf(next.ID)
	least := min(w.machinesOf(before.Members), w.replicasOf(next))
	for _, m := range before.Members {
		cs, _ := w.state.State().Chunkserver(m.Chunkserver)
		s := l.fleet.Sessions()[m.Chunkserver]
		switch {
		case next.Member(m.Chunkserver) != nil:
		case cs.Draining, cs.Host == "", cs.Class != pool.Class && pool.Machines > 0:
			return
		case s != nil && lacksSpace(s.Sign, next.ID):
			least = min(least, 2)
		}
	}
	if after := w.machinesOf(next.Members); after < least {
		w.fail(spreadOut, "copyset %d is to be on %d machines: %s after %s", next.ID, after, shown(next), shown(before))
	}
}

// checkSecondMachine checks that a lack of space alone does not leave all in-sync members on one machine.
func (l *leader) checkSecondMachine(before, next chunk.Copyset) {
	w := l.w
	if len(fleet.InSync(next)) >= len(fleet.InSync(before)) || w.machinesOf(fleet.InSync(next)) >= min(2, w.machinesOf(fleet.InSync(before))) {
		return
	}
	seen := l.fleet.Presences(l.time())
	for _, m := range fleet.InSync(before) {
		p := seen[m.Chunkserver]
		if !p.Present || len(p.Unreachable) > 0 || w.forgot(m.Chunkserver) || w.lagged[m.Chunkserver] {
			return
		}
	}
	w.fail(spreadOut, "copyset %d is to be in sync on one machine: %s after %s", next.ID, shown(next), shown(before))
}

// checkDirect checks that a missing third replica goes to a machine of its own, if one has a sound drive
// with ample space.
func (l *leader) checkDirect(before, next chunk.Copyset) {
	w, inSync := l.w, fleet.InSync(before)
	newcomer := next.Members[len(next.Members)-1]
	if len(inSync) != 2 || !writable(next) || before.ReplicaCount() < 3 || before.Member(newcomer.Chunkserver) != nil ||
		w.machinesOf(append(inSync, newcomer)) > w.machinesOf(inSync) || w.ranShort {
		return
	}
	pool, _ := w.poolOf(next.ID)
	for id, p := range l.fleet.Presences(l.time()) {
		cs := w.byID(id)
		fit := p.Present && !p.Draining && len(p.Unreachable) == 0 && cs != nil && cs.class == pool.Class && p.Sign.Free > p.Sign.Used
		if fit && !p.Slow && before.Member(id) == nil && w.machinesOf(append(inSync, chunk.Member{Chunkserver: id})) > w.machinesOf(inSync) {
			w.fail(direct, "chunkserver %d is on another machine, but copyset %d is to be %s after %s", id, next.ID, shown(next), shown(before))
		}
	}
}

// narrowed returns the number of copysets that are in sync on fewer than three machines.
func (w *world) narrowed() (n int) {
	for _, config := range w.configs() {
		n += count(w.machinesOf(fleet.InSync(config)) < 3)
	}
	return n
}

// without returns the number of copysets that do not list a chunkserver.
func (w *world) without(cs *chunkserver) (n int) {
	for _, config := range w.configs() {
		n += count(config.Member(cs.id) == nil)
	}
	return n
}

// beginSmallMachine starts three machines, of which the first has one drive and the others two.
func (w *world) beginSmallMachine() (small *chunkserver) {
	w.beginOn(3, 16, 3, 1)
	w.newChunkserver(1).start()
	w.newChunkserver(2).start()
	w.load(2*time.Minute, nil)
	w.still = true
	w.run(w.now+time.Minute, nil)
	return w.chunkservers[0]
}

// The only drive of a machine dies, and is replaced while the rebuilds are limited.
func TestMachinesKeptByReplacement(t *testing.T) {
	scenario(t, 3, func(w *world) {
		dead := w.beginSmallMachine()
		w.partTime = time.Second
		dead.die()
		dead.leaving, dead.left = true, true
		w.newChunkserver(0).start()
		w.run(w.now+time.Second, nil)
		w.must(fsm.RemoveDrive{Chunkserver: dead.id, Removal: fsm.SafeRemoval})
		w.checkMachines(3)
	})
}

// A machine stays down, and no other is free. Its replicas are rebuilt on the others, and it takes them
// back when it returns.
func TestMachinesStayListed(t *testing.T) {
	scenario(t, 3, func(w *world) {
		dead := w.beginSmallMachine()
		dead.die()
		w.run(w.now+w.replaceAfter+5*time.Minute, nil)
		for _, config := range w.configs() {
			if len(fleet.InSync(config)) != 3 || config.Member(dead.id) == nil {
				w.fail(spreadOut, "copyset %d is %s", config.ID, shown(config))
			}
		}
		dead.start()
		w.checkMachines(3)
	})
}

// Other files take the free space of the smallest machine, and a third of what its replicas use.
func TestMachinesLostOnlyAsNecessary(t *testing.T) {
	scenario(t, 3, func(w *world) {
		small := w.beginSmallMachine()
		small.alien = small.spare() + small.used()/3
		w.disturb()
		mostLeft := 0 // at any time, because replicas that leave without need soon return
		w.load(10*time.Minute, func() bool {
			mostLeft = max(mostLeft, w.without(small))
			return false
		})
		if mostLeft > len(w.configs())*2/3 {
			w.fail(rationed, "%d of %d copysets have left the machine, where a third had to", mostLeft, len(w.configs()))
		}
		if n := w.narrowed(); n == 0 || small.free() > 3*blocks {
			w.fail(rationed, "%d of %d copysets have lost a machine, where %d blocks are free", n, len(w.configs()), small.free())
		}
		small.alien = 0
		w.run(w.now+complete, nil)
		w.checkMachines(3)
	})
}
