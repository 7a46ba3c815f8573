package fleet

import (
	"testing"
	"time"

	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/fsm"
)

// A new chunkserver that dies while it is registered is away from then on, not since the term began.
func TestAwaySinceRegistration(t *testing.T) {
	t.Parallel()
	f, s, now := New(Config{}), NewSession(), time.Now()
	f.Stir(now.Add(-time.Second))
	f.Close(s)
	f.Register(now, s, fsm.Chunkserver{ID: 1}, wire.Register{})
	if away := f.absence(now, 1); away != 0 {
		t.Errorf("it has been away for %v", away)
	}
}

// TestLateRegistration: a chunkserver that has given up on a session, and registers on
// another one, stays connected when the first one is registered after all, and ends.
func TestLateRegistration(t *testing.T) {
	t.Parallel()
	now, cs := time.Now(), fsm.Chunkserver{ID: 1, Incarnation: 1}
	for _, endsFirst := range []bool{false, true} {
		f, first, second := New(Config{}), NewSession(), NewSession()
		f.Register(now, second, cs, wire.Register{})
		if endsFirst {
			f.Close(first)
		}
		if open := f.Register(now, first, cs, wire.Register{}); open == endsFirst {
			t.Errorf("ended before: %v, taken for open: %v", endsFirst, open)
		}
		f.Close(first)
		f.Heartbeat(second, wire.Heartbeat{})
		if f.Sessions()[1] != second {
			t.Errorf("ended before: %v, and the chunkserver that gives signs of life is not connected", endsFirst)
		}
		f.Close(second)
		f.Heartbeat(second, wire.Heartbeat{}) // it was on its way
		if len(f.Sessions()) > 0 {
			t.Error("a session goes on that has ended")
		}
	}
}
