package chunkserver

import (
	"errors"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

// A leader that has no answer to a flattening doesn't know whether it goes on. The clone is purged
// only when it does not.
func TestPurgeWaitsForFlattening(t *testing.T) {
	virtual(t, func(t *testing.T) {
		cell := newCell(t, 3)
		cell.configure(cell.config(0, 1, 1))
		cell.client(1).mustWrite(0, 1, 0, 1)

		const clone = chunk.VolumeID(8)
		view := chunk.NewView(clone, chunk.NewLineage(), head())
		cell.hosts[0].unheard.Store(true) // so nothing is committed
		flattened := make(chan error, 1)
		request, err := wire.Encode(t.Context(), wire.Flatten{Epoch: 1, Volume: clone, Chunks: []uint32{0}, Views: [][]byte{[]byte(view.Key())}})
		if err != nil {
			t.Fatal(err)
		}
		cell.session(1).conn.Start(wire.KindFlatten, request, nil, func(_ []byte, err error) { flattened <- err })
		purge := chunk.Op{Kind: chunk.OpPurge, Ref: chunk.Ref{Volume: clone}, UpTo: chunk.MaxSeq}
		if err := cell.submit(1, 1, purge); !errors.Is(err, chunk.ErrNotReady) {
			t.Errorf("a purge beside the flattening: %v", err)
		}
		cell.hosts[0].unheard.Store(false)
		cell.hosts[0].cutPeers()
		if err := <-flattened; err != nil {
			t.Fatal(err)
		}
		cell.client(1).retry(func() error { return cell.submit(1, 1, purge) })
	})
}

// A leader of version 0.10.0 submits the operations itself after a primary has refused its request for a flatten.
func TestPrimaryRefusesAFlattenThatAViewWouldMiss(t *testing.T) {
	virtual(t, func(t *testing.T) {
		cell := newCell(t, 3)
		cell.configure(cell.config(0, 1, 1))
		cell.client(1).mustWrite(0, 1, 0, 1)

		fresh := chunk.NewView(8, chunk.NewLineage().Freeze(0).Rollback(3), head())
		op := chunk.Op{Kind: chunk.OpFlatten, Ref: chunk.Ref{Volume: 8}, Len: chunk.MaxOp, Views: []*chunk.View{fresh}}
		if err := cell.submit(1, 1, op); !errors.Is(err, chunk.ErrInvalid) {
			t.Errorf("the flatten returned %v", err)
		}

		// The parent has only one layer, which a flatten stores in layer 0.
		harmless := wire.Flatten{Epoch: 1, Volume: 8, Chunks: []uint32{0}, Views: [][]byte{[]byte(fresh.Key())}}
		if err := cell.ask(1, wire.KindCheckedFlatten, harmless, new(wire.Flattened)); err != nil {
			t.Errorf("the checked flatten returned %v", err)
		}
	})
}
