package volume

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/turn"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

// queryTrim handles wire.KindTrimQuery. c.mu must be held.
func (n chunkserver) queryTrim(r *wire.Request) {
	c := n.c
	query, err := wire.ParseTrimQuery(r.Payload)
	view, _, invalid := chunk.ParseView(query.View)
	err = cmp.Or(err, invalid)
	if err == nil && c.onTrimQuery != nil {
		err = c.onTrimQuery()
	}
	verdicts := bytes.Repeat([]byte{wire.TrimOmit}, len(query.Ranges))
	for i, of := range query.Ranges {
		err = cmp.Or(err, n.serves(of.Copyset, of.Epoch))
		if query.Token.Compare(c.tokens[of.Copyset]) < 0 {
			err = cmp.Or(err, chunk.ErrFenced)
		}
		for id := range c.blocks {
			within := id.ref.Index == of.Index && id.at-of.Off < of.Len
			if within && c.block(view, of.Index, id.at) != nil {
				verdicts[i] = wire.TrimSubmit
			}
		}
	}
	if err != nil {
		r.Refuse(err)
		return
	}
	r.Reply(nil, verdicts)
}

// A trim submits only the pieces that have data. It asks again after a failover, and stores every piece if
// the query is refused.
func TestTrimOmitsEmptyPieces(t *testing.T) {
	const chunks = 3 * wire.MaxTrimRanges
	for name, test := range map[string]struct {
		size    uint64
		prepare func(*cluster)
		want    int // operations
	}{
		"in one epoch":     {chunks * chunk.Size, func(*cluster) {}, 2},
		"after a failover": {chunks * chunk.Size, func(c *cluster) { c.move(0, 2); c.move(1, 3) }, 2},
		"a refused query":  {4 * chunk.Size, func(c *cluster) { c.onTrimQuery = func() error { return chunk.ErrInvalid } }, 4 + 2},
	} {
		t.Run(name, func(t *testing.T) {
			c := newCluster(t, test.size, chunk.Layout{})
			v := c.attach()
			places := []uint64{chunk.Size, test.size - 2*chunk.BlockSize}
			for _, off := range places {
				if err := v.WriteAt(t.Context(), []byte{1}, off); err != nil {
					t.Fatal(err)
				}
			}
			test.prepare(c)
			if err := v.Zero(t.Context(), 512, test.size-1024); err != nil {
				t.Fatal(err)
			}
			if got := len(c.applied) - len(places); got != test.want {
				t.Errorf("the trim has submitted %d operations, want %d", got, test.want)
			}
			for _, off := range places {
				if got, err := v.Read(t.Context(), off, 1); err != nil || got[0] != 0 {
					t.Errorf("the byte at %d is %v, %v", off, got, err)
				}
			}
		})
	}
}

// A trim whose query does not succeed is not acknowledged, and locks its blocks until it ends.
func TestTrimWaitsForItsQuery(t *testing.T) {
	c := newCluster(t, chunk.Size, chunk.Layout{})
	v := c.attach()
	ctx, cancel := context.WithCancel(t.Context())
	attempts := 0
	c.onTrimQuery = func() error {
		if claim := v.locks.try(0, 0); claim != nil {
			t.Error("a write could begin during the query")
			v.locks.unlock(claim)
		}
		if attempts++; attempts == 3 {
			cancel()
		}
		return chunk.ErrNotReady
	}
	if err := v.Discard(ctx, 0, chunk.Size); !errors.Is(err, context.Canceled) {
		t.Errorf("the canceled trim returns %v", err)
	}
	c.mu.Lock()
	c.onTrimQuery = func() error { return chunk.ErrFenced }
	c.mu.Unlock()
	if err := v.Discard(t.Context(), 0, chunk.Size); !errors.Is(err, ErrDetached) {
		t.Errorf("the trim of a fenced writer returns %v", err)
	}
}

// If the queries to several primaries fail, a trim repeats the pieces of all of them.
func TestTrimRetriesEveryFailedPrimary(t *testing.T) {
	const chunks, primaries = 32, 3
	c := newCluster(t, chunks*chunk.Size, chunk.Layout{})
	v := c.attach()
	for i := range uint64(chunks) {
		if err := v.WriteAt(t.Context(), []byte{1}, i*chunk.Size); err != nil {
			t.Fatal(err)
		}
	}
	queries := 0
	c.mu.Lock()
	c.onTrimQuery = func() error {
		if queries++; queries <= primaries {
			return chunk.ErrNotReady
		}
		return nil
	}
	c.mu.Unlock()

	if err := v.Zero(t.Context(), 0, chunks*chunk.Size); err != nil {
		t.Fatal(err)
	}
	c.mu.Lock()
	if queries != 2*primaries {
		t.Errorf("%d queries, want two for each of %d primaries", queries, primaries)
	}
	c.mu.Unlock()
	for i := range uint64(chunks) {
		if got, err := v.Read(t.Context(), i*chunk.Size, 1); err != nil || got[0] != 0 {
			t.Errorf("chunk %d begins with %v, %v", i, got, err)
		}
	}
}

// A trim does not flood a primary that is not ready.
func TestTrimPausesBetweenQueries(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(turn.Isolate())
		c := newClusterOn(inMemory, t, chunk.Size, chunk.Layout{})
		ready, queries := time.Now().Add(time.Second), 0
		c.onTrimQuery = func() error {
			if queries++; queries > 100 {
				t.Error("more than 100 queries in a second")
			} else if time.Now().Before(ready) {
				return chunk.ErrNotReady
			}
			return nil
		}
		if err := c.attach().Discard(t.Context(), 0, chunk.Size); err != nil {
			t.Error(err)
		}
	})
}

// Each chunk with data counts as an operation. Empty space is free, and a snapshot does not wait for the limit.
func TestLargeTrimKeepsTheRateLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(turn.Isolate())
		const written, size = 24, 40 * chunk.Size
		c := newClusterOn(inMemory, t, size, chunk.Layout{})
		v := c.attach()
		for i := range uint64(written) {
			if err := v.WriteAt(t.Context(), []byte{1}, i*chunk.Size); err != nil {
				t.Fatal(err)
			}
		}
		v.setLimit(chunk.Limit{IOPS: 10})

		began, done := time.Now(), make(chan error)
		go func() { done <- v.Discard(t.Context(), 0, size) }()
		time.Sleep(time.Second)
		synctest.Wait()
		v.locks.each(func(first, last uint64) { t.Errorf("the waiting trim has a change of blocks %d to %d", first, last) })

		if err := <-done; err != nil {
			t.Fatal(err)
		}
		if took := time.Since(began); took.Round(100*time.Millisecond) != 1400*time.Millisecond {
			t.Errorf("the trim of %d chunks took %v", written, took)
		}
		if got := len(c.applied) - written; got != written {
			t.Errorf("the trim has submitted %d operations", got)
		}
	})
}

func TestLargeTrimsRunOneAtATime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(turn.Isolate())
		const trims, each = 12, 4 * chunk.Size
		c := newClusterOn(inMemory, t, trims*each, chunk.Layout{})
		v := c.attach()
		c.onTrimQuery = func() error { return chunk.ErrNotReady }

		ctx, cancel := context.WithCancel(t.Context())
		var running sync.WaitGroup
		for i := range uint64(trims) {
			running.Go(func() { _ = v.Discard(ctx, i*each, each) })
		}
		synctest.Wait()

		changes := 0
		v.locks.each(func(_, _ uint64) { changes++ })
		if changes != 1 {
			t.Errorf("%d trims are in flight", changes)
		}
		cancel()
		running.Wait()
	})
}
