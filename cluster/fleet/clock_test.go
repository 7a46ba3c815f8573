package fleet

import (
	"errors"
	"path/filepath"
	"testing"
	"time"

	"github.com/localsnap/localsnap/cluster/awake"
	"github.com/localsnap/localsnap/fsm"
)

// A clock that was advanced too seldom would not advance where leaders change more often:
// no volume would ever leave the recycle bin.
func TestClockIsAdvancedHoweverLongChunkserversMayStayAway(t *testing.T) {
	t.Parallel()
	metadata, err := fsm.Open(filepath.Join(t.TempDir(), "state"))
	if err != nil {
		t.Fatal(err)
	}
	defer metadata.Close()
	metadata.Apply([]fsm.LogEntry{{Index: 1, Data: fsm.Encode(fsm.Upgrade{Format: fsm.Format}, fsm.Format)}})
	f, now := New(Config{Copies: copies, Patience: 2 * time.Second, ReplaceAfter: 365 * 24 * time.Hour}), time.Now()
	err = metadata.View(func(state *fsm.State) error { f.Learn(now, state); return nil })
	if err != nil {
		t.Fatal(err)
	}
	for ran := time.Duration(0); ; ran += awake.Beat {
		if _, due := f.Tick(now.Add(ran)); due || ran > time.Minute {
			if ran < tickPeriod || !due {
				t.Errorf("after %v it is due: %v", ran, due)
			}
			return
		}
	}
}

// An idle cluster ticks once a minute, but no command or deadline waits longer for a tick than in a busy one.
func TestIdleTicks(t *testing.T) {
	t.Parallel()
	metadata, err := fsm.Open(filepath.Join(t.TempDir(), "state"))
	if err != nil {
		t.Fatal(err)
	}
	defer metadata.Close()
	f, now := New(Config{Copies: copies, Patience: 2 * time.Second, ReplaceAfter: time.Hour}), time.Now()
	apply := func(c fsm.Command) {
		t.Helper()
		result := metadata.Apply([]fsm.LogEntry{{Index: metadata.Applied() + 1, Data: fsm.Encode(c, fsm.Format)}})[0]
		if err := errors.Join(result.Err, metadata.View(func(state *fsm.State) error { f.Learn(now, state); return nil })); err != nil {
			t.Fatal(err)
		}
	}
	expect := func(when string, gaps ...time.Duration) {
		t.Helper()
		for _, want := range gaps {
			began := now
			next, due := f.Tick(now)
			for !due {
				now = now.Add(awake.Beat)
				next, due = f.Tick(now)
			}
			apply(next)
			if got := now.Sub(began); got != want {
				t.Errorf("%s: a tick after %v, want %v", when, got, want)
			}
		}
	}
	apply(fsm.Upgrade{Format: fsm.Format})
	expect("in a new term", tickPeriod, idleTickPeriod, idleTickPeriod)
	apply(fsm.Sweep{})
	expect("after a command", tickPeriod, idleTickPeriod)
	f.activity.deadline = f.Clock(now) + 25e6
	expect("before a deadline", 25*time.Second, idleTickPeriod)
}
