package chunkserver

import (
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

// A rebuild receives the blocks of flattened clones once, also if their parent is deleted. A later
// resync finds a deleted clone from the primary's record of changes.
func TestRebuildKeepsSharing(t *testing.T) {
	virtual(t, func(t *testing.T) {
		cell := newCell(t, 3)
		cell.configure(cell.without(0, 1, 1, 3, chunk.Out))
		client := cell.client(1)
		const blocks, clones = 70, 3
		for i := range uint32(blocks) {
			client.mustWrite(0, 1, i*chunk.BlockSize, byte(i))
		}
		first := chunk.NewLineage().Freeze(1)
		for clone := volume + 1; clone <= volume+clones; clone++ {
			view := chunk.NewView(clone, first, chunk.NewView(volume, first, nil))
			req := wire.Flatten{Epoch: 1, Volume: clone, Chunks: []uint32{0}, Views: [][]byte{[]byte(view.Key())}}
			client.retry(func() error { return cell.ask(1, wire.KindFlatten, req, nil) })
		}
		remove := func(epoch chunk.Epoch, id chunk.VolumeID) {
			op := chunk.Op{Kind: chunk.OpPurge, Ref: chunk.Ref{Volume: id}, UpTo: chunk.MaxSeq}
			client.retry(func() error { return cell.submit(1, epoch, op) })
		}
		remove(1, volume)

		cell.configure(cell.without(0, 2, 1, 3, chunk.Syncing))
		cell.synced(0, 2, 1, 3)
		member := cell.hosts[2].server
		if copied := member.copied.Load(); copied != blocks*chunk.BlockSize {
			t.Errorf("%d bytes were copied, want %d", copied, blocks*chunk.BlockSize)
		}
		for clone := volume + 1; clone <= volume+clones; clone++ {
			sameChunk(t, cell.hosts[0], cell.hosts[2], chunk.Ref{Volume: clone})
		}

		cell.configure(cell.config(0, 3, 1))
		client.mustWrite(0, 3, 0, 1)
		cell.configure(cell.without(0, 4, 1, 3, chunk.Out))
		remove(4, volume+1)
		changed, err := cell.hosts[0].server.changes(t.Context(), wire.Survey{Stream: wire.Stream{Epoch: 4}, Trusted: member.store.Trusted(0)})
		if err != nil || changed.Untracked || len(changed.Chunks) > 2 {
			t.Errorf("the primary's changes = %+v, %v; want at most the written and the deleted chunk", changed, err)
		}
		cell.configure(cell.without(0, 5, 1, 3, chunk.Syncing))
		cell.synced(0, 5, 1, 3)
		if layers, err := member.store.Digest(chunk.Ref{Volume: volume + 1}); err != nil || len(layers) > 0 {
			t.Errorf("the deleted clone has %d layers on the member (%v)", len(layers), err)
		}
		sameChunk(t, cell.hosts[0], cell.hosts[2], chunk.Ref{Volume: volume + 2})
	})
}

// A new disk takes the address of a dead chunkserver, which peers keep dialing. That must not end
// their connections to the new one, because each new connection restarts its resyncs.
func TestSuccessorAtTheSameAddress(t *testing.T) {
	virtual(t, func(t *testing.T) {
		cell := newCell(t, 2)
		cell.configure(cell.config(0, 1, 1))
		cell.client(1).mustWrite(0, 1, 0, 1)
		s := cell.hosts[0].server
		dead := newPeer(s, 9, cell.session(2).Address)
		defer dead.leave()
		link := s.link(2)
		if _, err := dead.dial(); err == nil {
			t.Fatal("chunkserver 2 accepted a call for chunkserver 9")
		}
		if _, err := link.Call(t.Context(), wire.KindPing, nil, nil); err != nil {
			t.Errorf("the connection to chunkserver 2 has ended: %v", err)
		}
	})
}
