package fleet

import (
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
	metadata.Apply([]fsm.LogEntry{{Index: 1, Data: fsm.Encode(fsm.Upgrade{Format: fsm.Format})}})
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
