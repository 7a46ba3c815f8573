package fleet_test

import (
	"testing"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/fsm"
)

// TestSlowPrimary: a chunkserver whose disk is slow time and again leads no copyset while it
// is. Nor does it between two such times, once that is known of it: copysets would get one
// primary after the other.
func TestSlowPrimary(t *testing.T) {
	t.Parallel()
	state := fsm.NewTrial()
	for seed := range uint64(3) {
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
