package store

import (
	"errors"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/layer"
	"github.com/localsnap/localsnap/chunkserver/store/vfs/vfstest"
)

// A move whose source changes after planning is rejected. It must not panic, and must not
// return blocks that the source no longer has.
func TestStaleMoveIsRejected(t *testing.T) {
	const layers = 6
	// Layer seq has two data blocks in part seq, and one zero block in part layers+seq.
	populate := func(t *testing.T, c *client) {
		for seq := 1; seq <= layers; seq++ {
			c.must(t, writeOp(ref10, chunk.Seq(seq), seq*part, filled(2, byte(seq))))
			c.must(t, zeroOp(ref10, chunk.Seq(seq), (layers+seq)*part, 1))
		}
	}
	for name, change := range map[string]func(*testing.T, *client, layer.Move){
		"purge": func(t *testing.T, c *client, _ layer.Move) {
			c.must(t, chunk.Op{Kind: chunk.OpPurge, Ref: ref10, UpTo: chunk.MaxSeq})
		},
		"drop": func(t *testing.T, c *client, _ layer.Move) {
			must(t, await(func(done func(error)) error { return c.Drop(t.Context(), 0, done) }))
		},
		"resync": func(t *testing.T, c *client, m layer.Move) {
			empty := &chunk.Copy{Part: chunk.Part{Ref: ref10, Seq: m.From, Part: uint8(m.Part)}}
			must(t, await(func(done func(error)) error { return c.Copy(t.Context(), 0, empty, done) }))
		},
		"trim or overwrite of one block": func(t *testing.T, c *client, m layer.Move) {
			if m.Data != 0 {
				c.must(t, zeroOp(ref10, m.From, m.Part*part, 1))
			} else {
				c.must(t, writeOp(ref10, m.From, m.Part*part, filled(1, 9)))
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			c := &client{Store: mustOpen(t, "", shortLived(vfstest.NewDisk()))}
			populate(t, c)
			snapshot := chunk.NewView(1, chunk.NewLineage().Freeze(layers), nil)
			moves, err := c.Moves(&chunk.Op{Kind: chunk.OpPurge, Ref: ref10, UpTo: layers + 1, Views: []*chunk.View{snapshot}})
			if err != nil || len(moves) < 2 {
				t.Fatalf("Moves = %v, %v; want moves of data and of zeros", moves, err)
			}
			for _, m := range moves {
				if ops, err := c.Moved(ref10, m); err != nil || len(ops) != 1 {
					t.Fatalf("before the change: Moved(%+v) = %d operations, %v; want 1", m, len(ops), err)
				}
			}
			for _, m := range moves {
				change(t, c, m)
				if ops, err := c.Moved(ref10, m); !errors.Is(err, ErrNotReady) || len(ops) > 0 {
					t.Errorf("Moved(%+v) = %d operations, %v; want ErrNotReady", m, len(ops), err)
				}
			}
		})
	}
}
