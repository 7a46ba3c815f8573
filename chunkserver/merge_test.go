package chunkserver

import (
	"slices"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// A merge whose chunk or copyset changes after planning orders nothing, and asks for a retry.
func TestMergePlanIsInvalidated(t *testing.T) {
	t.Parallel()
	const layers = 20 // more than a store tolerates by default
	ref := chunk.Ref{Volume: volume}
	writeAt := func(seq chunk.Seq, block uint32, fill byte) chunk.Op {
		op := write(block*chunk.BlockSize, fill)
		op.Token.Seq = seq
		return op
	}
	purge := func(cell *cell, c *client, views ...*chunk.View) {
		c.retry(func() error {
			return cell.submit(1, 1, chunk.Op{Kind: chunk.OpPurge, Ref: ref, Views: views, UpTo: layers + 1})
		})
	}
	for _, test := range []struct {
		name    string
		between func(*cell, *client)
		valid   bool
	}{
		{"nothing", func(*cell, *client) {}, true},
		{"write to the head", func(_ *cell, c *client) {
			c.retry(func() error { return c.submit(0, 1, writeAt(layers+1, 0, 99)) })
		}, true},
		// The sources of the moves are unchanged, so the store cannot detect this conflict.
		{"late write to a destination", func(_ *cell, c *client) {
			c.retry(func() error { return c.submit(0, 1, writeAt(layers, 1, 99)) })
		}, false},
		{"purge of some sources", func(cell *cell, c *client) {
			purge(cell, c, chunk.NewView(volume, chunk.NewLineage().Freeze(2).Rollback(layers+1), nil))
		}, false},
		{"volume deletion", func(cell *cell, c *client) { purge(cell, c) }, false},
		{"drop", func(cell *cell, _ *client) {
			config := cell.config(0, 2, 2)
			config.Members = config.Members[1:]
			cell.configure(config)
			cell.eventually("the replica to be dropped", func() bool {
				left, err := cell.hosts[0].server.store.Digest(ref)
				return err == nil && len(left) == 0
			})
		}, false},
		{"resync, then primary again", func(cell *cell, c *client) {
			cell.configure(cell.without(0, 2, 2, 1, chunk.Out))
			c.retry(func() error { return cell.client(2).submit(0, 2, writeAt(layers, 1, 99)) })
			cell.configure(cell.without(0, 3, 2, 1, chunk.Syncing))
			cell.synced(0, 3, 2, 1)
			cell.configure(cell.config(0, 4, 1))
			c.mustRead(0, 4, chunk.BlockSize, 99)
		}, false},
	} {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			useOldFormat(t)
			cell := newCell(t, 3)
			cell.configure(cell.config(0, 1, 1))
			client := cell.client(1)
			for i := range uint32(layers) {
				client.retry(func() error { return client.submit(0, 1, writeAt(chunk.Seq(i+1), i, byte(i+1))) })
			}
			primary := cell.hosts[0].server
			c := primary.known(0)
			plan, err := c.planMerge(t.Context(), &chunk.Op{Kind: chunk.OpPurge, Ref: ref, Views: []*chunk.View{head()}, UpTo: layers + 1})
			if err != nil || len(plan.moves) == 0 {
				t.Fatalf("planMerge = %+v, %v; want some moves", plan, err)
			}
			test.between(cell, client)
			before, err := primary.store.Digest(ref)
			if err != nil {
				t.Fatal(err)
			}
			mergeErr := c.executeMerge(t.Context(), plan)
			after, err := primary.store.Digest(ref)
			switch {
			case err != nil:
				t.Fatal(err)
			case !test.valid && (!outdated(mergeErr) || !slices.Equal(before, after)):
				t.Errorf("executeMerge = %v with layers %v, were %v; want a retryable error and no change", mergeErr, after, before)
			case test.valid && (mergeErr != nil || len(after) >= len(before)):
				t.Errorf("executeMerge = %v with %d of %d layers left; want fewer", mergeErr, len(after), len(before))
			case test.valid:
				for i := uint32(1); i < layers; i++ {
					client.mustRead(0, 1, i*chunk.BlockSize, byte(i+1))
				}
			}
		})
	}
}
