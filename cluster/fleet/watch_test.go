package fleet

import (
	"testing"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/cluster/awake"
	"github.com/localsnap/localsnap/fsm"
)

// Who a new leader has yet to hear of is not away, until it has had the time to call.
func TestNewLeaderHasYetToHear(t *testing.T) {
	t.Parallel()
	f := New(Config{Copies: copies, Patience: 2 * time.Second, ReplaceAfter: time.Minute})
	f.addresses = map[chunk.ChunkserverID]string{1: "n"}
	now := time.Now()
	for _, want := range []bool{true, false} {
		if got := f.Presences(now)[1]; got.Unheard != want {
			t.Errorf("%+v, want unheard: %v", got, want)
		}
		for range 12 {
			now = now.Add(awake.Beat)
			f.Stir(now)
		}
	}
}

// Chunkservers count as severed when they have not reached each other for as long as one may
// be away. The time before one of them was restarted does not count, nor that in which the
// leader was paused.
func TestSevering(t *testing.T) {
	t.Parallel()
	f := New(Config{Copies: copies, Patience: 2 * time.Second, ReplaceAfter: time.Minute})
	f.addresses = map[chunk.ChunkserverID]string{1: "a", 2: "b"}
	now := time.Now()
	sessions := make(map[chunk.ChunkserverID]*Session)
	register := func(id chunk.ChunkserverID) {
		sessions[id] = NewSession()
		f.Register(now, sessions[id], fsm.Chunkserver{ID: id}, wire.Register{})
	}
	hear := func() {
		for id, s := range sessions {
			f.Hear(now, s)
			f.Heartbeat(s, wire.Heartbeat{Silent: []chunk.ChunkserverID{3 - id}})
		}
	}
	run := func(d time.Duration) {
		for end := now.Add(d); now.Before(end); now = now.Add(awake.Beat) {
			f.Stir(now)
			hear()
		}
	}
	register(1)
	register(2)
	for _, step := range []struct {
		what string
		do   func()
		want bool
	}{
		{"after half the time", func() { run(30 * time.Second) }, false},
		{"after all of it", func() { run(31 * time.Second) }, true},
		{"when one was restarted", func() { register(2); run(time.Second) }, false},
		{"when the leader was paused", func() { now = now.Add(time.Hour); hear() }, false},
		{"when it has run for long again", func() { run(62 * time.Second) }, true},
	} {
		step.do()
		if got := f.statuses(now)[1].links[2] == severed; got != step.want {
			t.Errorf("%s: severed %v", step.what, got)
		}
	}
}
