package coordinator

import (
	"context"
	"fmt"
	"log/slog"
	"testing"
	"testing/synctest"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/fsm"
)

// scanningDuties lists the duties whose passes may grow with the whole state, each with its reason.
var scanningDuties = map[string]string{
	"measure_space":   "a new leader must learn of all volumes once; it reads them in pages, and stops with its term",
	"find_plain_text": "no index has the encrypted volumes; it reads all in pages, for about a hundredth of the time",
	"fence_dead_ids":  "it finds the gaps between the IDs of all volumes; it reads their keys in pages, for at most a tenth of the time",
}

// readsOfDuties returns the records that the first two passes of each duty read in an idle cluster. A unit is a volume,
// two snapshots, a clone and its task.
func readsOfDuties(t *testing.T, units int) map[string]uint64 {
	reads := make(map[string]uint64)
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		c, depose := r.lead()
		for i := range units {
			path := fmt.Sprint("/", i)
			r.do(c,
				fsm.CreateVolume{User: "ann", Path: path, Size: 1 << 30},
				fsm.CreateSnapshot{User: "ann", Path: path, Name: "first", UUID: uuid.New()},
				fsm.CreateSnapshot{User: "ann", Path: path, Name: "second", UUID: uuid.New()},
				fsm.Clone{User: "ann", Path: path, Name: "first", Destination: path + "-clone", Lazy: true, UUID: uuid.New(), Hidden: uuid.New()},
			)
		}
		depose()

		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		l, err := newLeader(ctx, New(Config{Node: r.node, Log: slog.New(slog.DiscardHandler)}).cfg)
		if err != nil {
			t.Fatal(err)
		}
		for _, d := range l.duties() {
			before := r.node.Status().Accesses
			for range 2 {
				_ = d.pass(ctx) // some fail after their reads, because no drive is connected
			}
			reads[d.name] = r.node.Status().Accesses - before
		}
	})
	return reads
}

func TestDutiesDoNotScanTheState(t *testing.T) {
	t.Parallel()
	const small, large = 10, 110
	few, many := readsOfDuties(t, small), readsOfDuties(t, large)
	for name, reads := range many {
		scans := reads >= few[name]+large-small
		if scans && scanningDuties[name] == "" {
			t.Errorf("%s scans the state: it reads %d records instead of %d", name, reads, few[name])
		}
	}
}
