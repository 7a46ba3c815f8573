package fleet_test

import (
	"strings"
	"testing"

	"time"

	"github.com/localsnap/localsnap/fsm"

	"github.com/localsnap/localsnap/cluster/fleet"
)

// TestLastCopyAmongFullDisks: one copy is left in sync, and the disks of those who could have
// another one are full of what it has freed since. Writes go on all the same, if need be
// when people have deleted something.
func TestLastCopyAmongFullDisks(t *testing.T) {
	t.Parallel()
	state := fsm.NewTrial()
	for _, how := range []string{"back late", "back early", "a smaller disk"} {
		tried := 0
		for seed := uint64(0); tried < 3; seed++ { // own seed: the story is written for these clusters
			story := new(strings.Builder)
			_, err := (schedule{seed: seed}).inWorld(state, story, func(w *world) {
				if lastCopyAmongFullDisks(w, how) {
					tried++
				}
			})
			if err != nil {
				t.Fatalf("schedule %d, %s: %v\n%s", seed, how, err, story)
			}
		}
	}
}

// lastCopyAmongFullDisks reports whether the story could be told: it takes three chunkservers.
func lastCopyAmongFullDisks(w *world, how string) bool {
	w.copysets, w.tight, w.plain, w.replaceAfter = 2, false, true, 2*time.Minute
	w.begin()
	if len(w.chunkservers) != 3 {
		return false
	}
	data := blocks * w.copysets
	for _, cs := range w.chunkservers {
		cs.space = data + 1 // as much as there ever is, and one that is to stay free
	}
	w.run(w.now+time.Minute, nil)
	config := w.configs()[0]
	last, other, back := w.byID(config.Members[0].Chunkserver), w.byID(config.Members[1].Chunkserver), w.byID(config.Members[2].Chunkserver)
	back.die()
	w.run(w.now+time.Minute, nil)
	switch how {
	case "back early": // it is refused, as others are there
		back.start()
		w.run(w.now+time.Minute, nil)
	case "a smaller disk":
		back.space = data / 4
	}
	other.die()
	w.run(w.now+time.Second, nil)
	back.start()
	whole := func() bool {
		for _, config := range w.configs() {
			if len(fleet.InSync(config)) < 2 || config.Member(last.id) == nil || config.Member(back.id) == nil {
				return false
			}
		}
		return w.now-w.disturbed > w.replaceAfter
	}
	if how == "a smaller disk" {
		w.run(w.now+w.replaceAfter+time.Minute, nil)
		w.tidyUp()
	}
	if !w.run(w.now+w.replaceAfter+time.Minute, whole) {
		w.fail(serving, "chunkservers %d and %d are there: %s, %s", last.id, back.id, shown(w.configs()[0]), shown(w.configs()[1]))
	}
	w.watch()
	return true
}
