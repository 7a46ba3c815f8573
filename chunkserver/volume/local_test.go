package volume

import (
	"bytes"
	"errors"
	"testing"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/turn"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

// errSilent makes the test's chunkserver drop a read without a reply.
var errSilent = errors.New("no reply")

// The gateway's rules for local reads, on the synchronous and the asynchronous path. The simulator in
// package replica shows that they suffice.
func TestLocalReads(t *testing.T) {
	t.Parallel()
	for _, async := range []bool{false, true} {
		c := newCluster(t, chunk.Size, chunk.Layout{})
		id := chunk.Locate(testVolume, 0, copysets)
		c.set[id].Primary = 1
		s := c.session()
		s.secondary = func(chunk.CopysetID, chunk.Epoch) string { return "c3" }
		s.localLease, s.localTimeout = time.Hour, time.Hour
		v, err := s.Attach(t.Context(), wire.Open{Path: "/v"})
		if err != nil {
			t.Fatal(err)
		}
		data := pattern(1, chunk.BlockSize)
		write(t, v, data, 0)

		var route string // the attempts of one read: l for local, p for the primary
		var refusal error
		var committed chunk.LSN // in the last local read
		set := func(change func()) {
			c.mu.Lock()
			defer c.mu.Unlock()
			change()
		}
		set(func() {
			c.onRead = func(r *wire.Read) error {
				if !r.Local {
					route += "p"
					return nil
				}
				route += "l"
				committed = r.Committed
				defer func() { refusal = nil }()
				return refusal
			}
		})
		expect := func(when string, routes ...string) {
			t.Helper()
			for _, want := range routes {
				done := make(chan []byte, 1)
				if async && v.StartRead(t.Context(), 0, chunk.BlockSize, func(p []byte, _ error) { done <- p }) {
					turn.End()
				} else {
					done <- read(t, v, 0, chunk.BlockSize)
				}
				select {
				case got := <-done:
					if !bytes.Equal(got, data) {
						t.Errorf("%s: wrong data", when)
					}
				case <-time.After(time.Minute):
					t.Fatalf("%s: no reply", when)
				}
				c.eventually("the attempts to arrive", func() bool { return len(route) >= len(want) })
				set(func() {
					if route != want && (want != "lp" || route != "pl") { // a stalled attempt may arrive last
						t.Errorf("async %t, %s: the attempts were %q, want %q", async, when, route, want)
					}
					route = ""
				})
			}
		}
		expect("after the attach", "p", "l", "l")
		if n := s.Stats().LocalReads; n != 2 {
			t.Errorf("%d local reads are counted, want 2", n)
		}

		write(t, v, data, 0)
		expect("after a write", "l")
		if committed != 2 {
			t.Errorf("the read carried commit point %d, want that of the second write", committed)
		}

		c.move(int(id), 2)
		write(t, v, data, 0) // learns of the new epoch
		expect("in a new epoch", "p", "l")
		if committed == 2 {
			t.Error("the read carried the commit point of the old epoch")
		}

		set(func() { c.parent = chunk.NewView(testVolume+1, chunk.NewLineage(), nil) })
		if err := c.snapshot(t.Context()); err != nil {
			t.Fatal(err)
		}
		expect("with a new view", "p", "l")

		for _, err := range []error{chunk.ErrNotReady, chunk.ErrFenced, chunk.ErrDamaged, chunk.ErrStaleEpoch} {
			set(func() { refusal = err })
			expect("after "+err.Error(), "lp", "l")
		}

		s.localLease = 0
		expect("without the lease", "p", "p")
		s.localLease = time.Hour
		expect("with the lease", "l")

		s.localTimeout = 50 * time.Millisecond
		set(func() { refusal = errSilent })
		expect("when the secondary stalls", "lp")
		s.mu.Lock()
		stalled := !s.localStall.IsZero()
		s.localStall = time.Now().Add(time.Hour) // the pause must outlast a slow test
		s.mu.Unlock()
		expect("after the stall", "p")
		if !stalled {
			t.Error("the stall did not pause local reads")
		}
	}
}
