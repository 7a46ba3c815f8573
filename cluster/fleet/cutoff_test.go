package fleet_test

import (
	"slices"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api"
	"github.com/localsnap/localsnap/api/doctor"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/cluster/fleet"
	"github.com/localsnap/localsnap/fsm"
)

// TestLastTwoApart: the last two members in sync can't reach each other, while all
// chunkservers are there. Writes wait, and doctor says for whom.
func TestLastTwoApart(t *testing.T) {
	t.Parallel()
	state := fsm.NewTrial()
	for seed := range uint64(6) { // own seed: the story is written for these clusters
		if _, err := (schedule{seed: seed}).inWorld(state, nil, lastTwoApart); err != nil {
			t.Errorf("schedule %d: %v", seed, err)
		}
	}
}

func lastTwoApart(w *world) {
	w.replaceAfter = 10 * time.Minute
	w.begin()
	config := w.configs()[0]
	out := w.byID(config.Members[0].Chunkserver)
	out.alien = out.space
	w.run(w.now+resumed, func() bool { return len(fleet.InSync(w.configs()[0])) == 2 })
	two := fleet.InSync(w.configs()[0])
	a, b := w.byID(two[0].Chunkserver), w.byID(two[1].Chunkserver)
	cut := way{a.index, b.index}
	w.cuts[cut]++
	w.disturb()
	w.run(w.now+time.Second, nil)
	out.alien = 0
	apart := func() bool {
		return slices.ContainsFunc(w.examine(), func(f doctor.Finding) bool {
			return f.Severity == doctor.Problem && len(f.Actions) == 1 && f.Actions[0].Do == doctor.Mend && len(w.named(f.Actions[0])) == 1 &&
				slices.Contains([]*chunkserver{a, b}, w.named(f.Actions[0])[0])
		})
	}
	if !w.run(w.now+resumed, apart) {
		w.fail(told, "chunkservers %d and %d can't reach each other, and doctor finds %+v", a.id, b.id, w.examine())
	}
	w.run(w.now+2*resumed, nil)
	w.visit()
	w.cuts[cut]--
	w.disturb()
	if !w.run(w.now+resumed, func() bool { return !apart() }) {
		w.fail(truthful, "chunkservers %d and %d reach each other again, and doctor finds %+v", a.id, b.id, w.examine())
	}
}

// The list names no chunkserver as out of reach that has just been removed.
func TestRemovedIsNotUnreachable(t *testing.T) {
	t.Parallel()
	_, err := schedule{seed: 1}.inWorld(fsm.NewTrial(), nil, func(w *world) {
		w.begin()
		a, b := w.chunkservers[0].id, w.chunkservers[1].id
		const removed = 1000
		list := api.Chunkservers(w.state.State(), map[chunk.ChunkserverID]cluster.Presence{a: {Unreachable: []chunk.ChunkserverID{b, removed}}}, nil)
		var named []uint64
		for _, c := range list.Chunkservers {
			named = append(named, c.Unreachable...)
		}
		if !slices.Equal(named, []uint64{uint64(b)}) {
			t.Errorf("%v are out of reach, want only %d", named, b)
		}
	})
	if err != nil {
		t.Error(err)
	}
}

// A member is cut off from both others, of which one is full. The copyset must continue from those two, so that
// it can move the full replica to the spare drive.
func TestCutOffBesideFullMember(t *testing.T) {
	scenario(t, 3, func(w *world) {
		w.beginOn(3, 1, 4, 1)
		w.load(time.Minute, nil)
		members := w.configs()[0].Members
		isolated, full, third := w.byID(members[w.seed].Chunkserver), w.byID(members[(w.seed+1)%3].Chunkserver), w.byID(members[(w.seed+2)%3].Chunkserver)
		cutFrom := func(other *chunkserver) {
			w.cuts[way{isolated.index, other.index}]++
			w.disturb()
		}
		cutFrom(third)
		w.load(resumed, nil)
		w.all(time.Minute, "change its primary", func(config chunk.Copyset) bool { return config.Primary == full.id })
		w.partTime, full.alien = time.Hour, full.space // it stays, because the others need it, and its move takes long
		w.load(resumed, nil)
		cutFrom(full)
		w.all(time.Minute, "continue", func(config chunk.Copyset) bool { return config.Member(isolated.id).State == chunk.Out })
		w.endRebuildLimit(w.chunkservers[slices.IndexFunc(w.chunkservers, func(cs *chunkserver) bool { return cs != isolated && cs != full && cs != third })])
		w.all(time.Minute, "accept writes", func(config chunk.Copyset) bool {
			return writable(config) && !slices.ContainsFunc(fleet.InSync(config), func(m chunk.Member) bool { return m.Chunkserver == full.id })
		})
	})
}

// Three chunkservers cannot reach each other, but all reach a fourth. That one joins their copysets.
// It must stay, or the others would be blocked again, and it would rejoin forever.
func TestThreeApart(t *testing.T) {
	scenario(t, 4, func(w *world) {
		w.beginOn(3, 8, 4, 1)
		cut := func(change int) {
			for _, a := range w.chunkservers[:3] {
				for _, b := range w.chunkservers[:3] {
					w.cuts[way{a.index, b.index}] += change * count(a != b)
				}
			}
			w.disturb()
		}
		cut(1)
		w.load(2*time.Minute, nil)
		epochs := w.tally.Epochs
		w.load(time.Minute, nil)
		if w.tally.Epochs > epochs || slices.ContainsFunc(w.configs(), func(config chunk.Copyset) bool { return !writable(config) }) {
			w.fail(calm, "the copysets got %d more configurations, and are %v", w.tally.Epochs-epochs, w.configs())
		}
		cut(-1)
		w.calm()
	})
}
