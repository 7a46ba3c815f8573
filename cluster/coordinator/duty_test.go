package coordinator

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

// performPasses runs a duty whose passes take 100 ms and have the given results, and returns their starts and the record.
func performPasses(t *testing.T, d duty, results ...error) (starts []time.Duration, record inventory.Duty) {
	ctx, end := context.WithCancel(t.Context())
	leading, began := &term{ctx: ctx, log: slog.New(slog.DiscardHandler)}, time.Now()
	d.harmless = true // the term has no state in which to look for a restore
	d.pass = func(context.Context) error {
		if len(starts) == len(results) {
			end()
			return ctx.Err()
		}
		starts = append(starts, time.Since(began))
		time.Sleep(100 * time.Millisecond)
		return results[len(starts)-1]
	}

	leading.perform(d)
	return starts, leading.record.duties[0]
}

func TestOnlyAPauseStretchesThePeriod(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		if starts, _ := performPasses(t, duty{period: time.Second}, nil, nil, nil); fmt.Sprint(starts) != "[0s 1s 2s]" {
			t.Errorf("with a period, the passes begin at %v", starts)
		}

		twice := func(took time.Duration) time.Duration { return 2 * took }
		if starts, _ := performPasses(t, duty{period: time.Second, pause: twice}, nil, nil, nil); fmt.Sprint(starts) != "[0s 300ms 600ms]" {
			t.Errorf("with a pause, the passes begin at %v", starts)
		}
	})
}

func TestDutyRecordsItsFailures(t *testing.T) {
	first, last := errors.New("first"), errors.New("last")
	for name, c := range map[string]struct {
		results          []error
		passes, failures uint64
		err              error
	}{
		"lasting":              {[]error{nil, first, errNotDue, last}, 3, 2, last},
		"ended":                {[]error{nil, first, nil}, 3, 1, nil},
		"a drive that is down": {[]error{nil, wire.ErrUnavailable}, 2, 1, nil},
	} {
		synctest.Test(t, func(t *testing.T) {
			want := inventory.Duty{Passes: c.passes, Failures: c.failures, Busy: time.Duration(c.passes) * 100 * time.Millisecond, Err: c.err}
			if c.err != nil {
				want.FailingSince = time.Now().Add(time.Second)
			}
			if _, got := performPasses(t, duty{period: time.Second}, c.results...); got != want {
				t.Errorf("%s: %+v, want %+v", name, got, want)
			}
		})
	}
}

func TestNoDutyFailsInAHealthyCluster(t *testing.T) {
	virtual(t, func(t *testing.T) {
		r := newRig(t)
		r.pool.takes = func(wire.Space) wire.Spaced { return wire.Spaced{} }
		c, _ := r.lead()
		l, _ := c.current()

		r.await("a pass of each duty", func() bool {
			duties, _ := c.Duties()
			return len(duties) == len(l.duties())
		})
		duties, _ := c.Duties()
		for _, d := range duties {
			if d.Err != nil {
				t.Errorf("%s: %v", d.Name, d.Err)
			}
		}
	})
}
