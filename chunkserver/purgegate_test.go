package chunkserver

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

// The gate defers a purge only while a member pulls in a repeated pass.
func TestPurgeGate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var g purgeGate
		stream := wire.Stream{Epoch: 1, Round: 1}
		pass := func() {
			g.surveyed(2, wire.Survey{Stream: stream})
			g.surveyed(2, wire.Survey{Stream: stream, After: chunk.Ref{Volume: 1, Index: 7}})
		}
		purge := chunk.Op{Kind: chunk.OpPurge, Views: []*chunk.View{head()}}
		check := func(when string, op chunk.Op, want error) {
			t.Helper()
			if err := g.admit(&op); !errors.Is(err, want) {
				t.Errorf("%s: admit returned %v, want %v", when, err, want)
			}
		}

		pass()
		pass()
		g.surveyed(3, wire.Survey{Stream: stream}) // another member, in the same round
		done := g.pulling(2, stream)
		check("during the first copy", purge, nil)
		done()

		pass()
		done = g.pulling(2, stream)
		time.Sleep(2 * pullLinger)
		check("during a slow pull of a repeated pass", purge, chunk.ErrNotReady)
		check("for a deleted volume", chunk.Op{Kind: chunk.OpPurge}, nil)
		check("for a write", write(0, 1), nil)
		done()
		check("between two pulls", purge, chunk.ErrNotReady)

		time.Sleep(pullLinger)
		pass()
		check("while the member only surveys", purge, nil)

		time.Sleep(2 * resyncExpiry)
		g.surveyed(2, wire.Survey{Stream: wire.Stream{Epoch: 2}})
		if len(g.resyncs) != 1 {
			t.Errorf("the gate remembers %d resyncs, want 1", len(g.resyncs))
		}
	})
}
