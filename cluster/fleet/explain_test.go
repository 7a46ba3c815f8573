package fleet

import (
	"fmt"
	"testing"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/fsm"
)

func TestWhy(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		before, seen, want string
	}{
		{"iii", "pfp", "chunkserver 2 is out, as it has failed"},
		{"iii", "fpp", "chunkserver 1 is out, as it has failed; chunkserver 3 becomes primary"},
		{"iii", "pFp", "chunkserver 2 is out, as it is full"},
		{"iii", "ppn", "chunkserver 3 was restarted"},
		{"iio", "ppp", "chunkserver 3 is resyncing"},
		{"iis", "ppp", "chunkserver 3 is in sync"},
		{"iis", "ppC", "chunkserver 3 is out, as it has no space for a resync"},
	} {
		o := outlook{copies: copies, chunkservers: seen(tc.seen), reports: map[chunk.CopysetID]wire.Report{0: {Epoch: 5, Synced: []chunk.ChunkserverID{3}}}}
		present := []chunk.Copyset{testConfig(tc.before)}
		next, _ := o.plan(present)
		if got := o.why(present, next); got != tc.want {
			t.Errorf("%s while %s: %q, want %q", tc.before, tc.seen, got, tc.want)
		}
	}
}

// A reason is what was so when it was decided, whatever has happened since.
func TestWhyThen(t *testing.T) {
	t.Parallel()
	now, f := time.Now(), New(Config{Copies: copies, Patience: 2 * time.Second, ReplaceAfter: time.Minute})
	f.copysets, f.addresses = []chunk.Copyset{testConfig("iii")}, make(map[chunk.ChunkserverID]string)
	var last *Session
	register := func(id chunk.ChunkserverID) {
		f.addresses[id], last = "a", NewSession()
		f.Register(now, last, fsm.Chunkserver{ID: id, Incarnation: 1}, wire.Register{})
	}
	for _, m := range f.copysets[0].Members {
		register(m.Chunkserver)
	}
	gone := last.Chunkserver.ID
	f.Close(last)
	f.Lose(gone)
	next, _ := f.Decide(now)
	register(gone)
	if got, want := f.Why(next), fmt.Sprintf("chunkserver %d is out, as it has failed", gone); got != want {
		t.Errorf("%q, want %q", got, want)
	}
}

// When many chunkservers fail at once, the log has a line that can be read.
func TestWhyIsShort(t *testing.T) {
	t.Parallel()
	var before, next chunk.Copyset
	for id := range chunk.ChunkserverID(100) {
		before.Members = append(before.Members, chunk.Member{Chunkserver: id + 1, State: chunk.InSync})
		next.Members = append(next.Members, chunk.Member{Chunkserver: id + 1, State: chunk.Out})
	}
	o := outlook{}
	const want = "chunkserver 1 is out; chunkserver 2 is out; chunkserver 3 is out; chunkserver 4 is out; " +
		"chunkserver 5 is out; chunkserver 6 is out; chunkserver 7 is out; chunkserver 8 is out; 92 more"
	if got := o.why([]chunk.Copyset{before}, []chunk.Copyset{next}); got != want {
		t.Errorf("%q", got)
	}
}
