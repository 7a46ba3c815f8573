package chunkserver

import (
	"flag"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
)

var (
	resyncChunks = flag.Uint("resync-chunks", 0, "run TestResyncCost with this many chunks")
	resyncParts  = flag.Uint("resync-parts", 0, "parts with data in each chunk of TestResyncCost; with 0, a chunk has one trimmed block")
)

// TestResyncCost measures the resync of a member that has missed 1,000 small writes, after a restart and after an
// accepted loss. The stores are in temporary directories, and the network is in memory.
func TestResyncCost(t *testing.T) {
	if *resyncChunks == 0 {
		t.Skip("without -resync-chunks")
	}
	chunks, parts := uint32(*resyncChunks), uint32(*resyncParts)
	s := newStory(t, 2, 2)
	for _, h := range s.hosts {
		h.store = store.Options{ScrubBytes: -1}
	}
	s.restart()
	s.reconfigure()
	s.submitMany(chunks*max(1, parts), func(i uint32) chunk.Op {
		if parts > 0 {
			return writeParts(i/parts, i%parts, 1, 1)
		}
		op := writeTo(i, 0, 0)
		op.Kind, op.Data, op.Sums = chunk.OpZero, nil, nil
		return op
	})

	const missed = 1000
	for _, outage := range []struct {
		name string
		fill byte
		loss chunk.Loss
	}{{"a restart", 2, chunk.Loss{}}, {"an accepted loss", 3, chunk.Loss{Attachment: 2}}} {
		t.Run(outage.name, func(t *testing.T) {
			s.down(2)
			s.submitMany(missed, func(i uint32) chunk.Op { return writeTo(i*max(1, chunks/missed)%chunks, 0, outage.fill) })
			s.current.Loss = outage.loss
			s.start(2)
			s.reconfigure()
			t.Logf("%.2f s, %.1f MiB copied", s.timeResync(2).Seconds(), float64(s.hosts[1].server.copied.Load())/(1<<20))
			s.set(2, chunk.InSync)
		})
	}
}

// submitMany submits n operations, many at a time.
func (s *story) submitMany(n uint32, operation func(i uint32) chunk.Op) {
	var all errgroup.Group
	all.SetLimit(256)
	for i := range n {
		all.Go(func() error { return s.primary.submit(0, s.current.Epoch, operation(i)) })
	}
	if err := all.Wait(); err != nil {
		s.t.Fatal(err)
	}
}

// timeResync starts the resync of a member, and returns the time until commits require that member.
func (s *story) timeResync(id chunk.ChunkserverID) time.Duration {
	s.current.Epoch++
	s.current.Member(id).State = chunk.Syncing
	primary := s.hosts[s.current.Primary-1].server.known(0)

	began := time.Now()
	s.configure(s.current)
	polltest.AwaitWithin(s.t, time.Hour, "the resync", func() bool {
		primary.mu.Lock()
		defer primary.mu.Unlock()
		return primary.core.Awaits(id)
	})
	return time.Since(began)
}
