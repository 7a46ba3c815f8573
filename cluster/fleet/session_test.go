package fleet

import (
	"errors"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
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

// A new leader continues to count an absence from the time that its predecessor has recorded.
func TestAbsenceOutlastsLeader(t *testing.T) {
	t.Parallel()
	const left = 1 // the metadata clock at which the chunkserver went down
	f, now := New(Config{}), time.Now()
	f.Stir(now)
	f.clock = clock{shown: left + uint64(time.Minute.Microseconds())}
	f.known = []fsm.Chunkserver{{ID: 1, Away: left}}
	f.index()

	if away := f.absence(now, 1); away != time.Minute {
		t.Errorf("it has been away for %v, want a minute", away)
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
			t.Errorf("ended before: %v, and the chunkserver that sends heartbeats is not connected", endsFirst)
		}
		f.Close(second)
		f.Heartbeat(second, wire.Heartbeat{}) // it was on its way
		if len(f.Sessions()) > 0 {
			t.Error("a session goes on that has ended")
		}
	}
}

// A second process with the same store is rejected only while the first is alive at another
// address.
func TestDuplicate(t *testing.T) {
	t.Parallel()
	now, f := time.Now(), New(Config{})
	f.Stir(now)
	f.Register(now, NewSession(), fsm.Chunkserver{ID: 1}, wire.Register{Store: "s", Address: "a", Incarnation: 1})
	for _, test := range []struct {
		name       string
		after      time.Duration
		said       wire.Register
		news, want bool
	}{
		{"another store", 0, wire.Register{Store: "t", Address: "b", Incarnation: 2}, false, false},
		{"restart at the same address", 0, wire.Register{Store: "s", Address: "a", Incarnation: 2}, false, false},
		{"copy", 0, wire.Register{Store: "s", Address: "b", Incarnation: 2}, true, true},
		{"copy again", time.Second, wire.Register{Store: "s", Address: "b", Incarnation: 2}, false, true},
		{"original is silent", time.Second, wire.Register{Store: "s", Address: "b", Incarnation: 2}, false, false},
	} {
		now = now.Add(test.after)
		if news, err := f.Duplicate(now, test.said); news != test.news || errors.Is(err, wire.ErrDuplicate) != test.want {
			t.Errorf("%s: Duplicate = %v, %v; want news %v, rejected %v", test.name, news, err, test.news, test.want)
		}
	}
}

// When a copy that superseded a chunkserver exits, the original is present again at its own
// address.
func TestOriginalOutlivesDuplicate(t *testing.T) {
	t.Parallel()
	now, f, state, store := time.Now(), New(Config{Patience: time.Minute}), fsm.NewTrial(), uuid.New()
	apply := func(c fsm.RegisterChunkserver) fsm.Chunkserver {
		cs, err := state.Apply(c)
		if err != nil {
			t.Fatal(err)
		}
		f.Learn(now, state.State())
		return cs.(fsm.Chunkserver)
	}
	if _, err := state.Apply(fsm.Upgrade{Format: fsm.Format}); err != nil {
		t.Fatal(err)
	}
	register := func(address string, run chunk.Incarnation) *Session {
		s := NewSession()
		cs := apply(fsm.RegisterChunkserver{Store: store, Address: address, Incarnation: run, Pools: true})
		f.Register(now, s, cs, wire.Register{Store: store.String(), Address: address, Incarnation: run})
		return s
	}
	original, duplicate := register("original", 1), register("copy", 2)
	f.Close(duplicate)
	f.Lose(1)
	f.Hear(now, original)
	f.Heartbeat(original, wire.Heartbeat{})
	for _, c := range f.Reregister() {
		apply(c)
	}
	if present, address := f.Presences(now)[1].Present, f.Addresses()[1]; !present || address != "original" {
		t.Errorf("chunkserver is at %q, present: %v; want it present at the original address", address, present)
	}
	if again := f.Reregister(); len(again) > 0 {
		t.Errorf("Reregister = %+v after the correction, want nothing", again)
	}
}
