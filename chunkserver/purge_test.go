package chunkserver

import (
	"errors"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

// A purge request visits only the volume's chunks that have a layer in its ranges, on all replicas.
func TestPurgeSelectsChunks(t *testing.T) {
	virtual(t, func(t *testing.T) {
		cell := newCell(t, 2)
		cell.configure(cell.config(0, 1, 1))
		client := cell.client(1)
		const chunks = 2*purgesPerBatch + 2
		for _, v := range []chunk.VolumeID{volume - 1, volume, volume + 1} {
			for seq := chunk.Seq(1); seq <= 2; seq++ {
				for index := range uint32(chunks) {
					if seq == 2 && index == 3 || v != volume && index > 0 {
						continue
					}
					op := write(0, byte(seq))
					op.Ref, op.Token.Seq = chunk.Ref{Volume: v, Index: index}, seq
					client.retry(func() error { return client.submit(0, 1, op) })
				}
			}
		}
		req := wire.Purge{Epoch: 1, Volume: volume, Views: [][]byte{[]byte(head().Key())}, UpTo: 2, Ranges: []chunk.Range{{From: 2, To: 2}}}
		if err := cell.ask(2, wire.KindPurge, req, nil); !errors.Is(err, chunk.ErrStaleEpoch) {
			t.Errorf("purge on a secondary = %v, want %v", err, chunk.ErrStaleEpoch)
		}
		purged := 0
		for more := true; more; {
			var done wire.Purged
			if err := cell.ask(1, wire.KindPurge, req, &done); err != nil {
				t.Fatal(err)
			}
			purged, req.From, more = purged+done.Chunks, done.Next, done.Next != 0
		}
		if purged != chunks-1 {
			t.Errorf("%d chunks were purged, want %d", purged, chunks-1)
		}
		for _, h := range cell.hosts {
			for ref, want := range map[chunk.Ref]int{
				{Volume: volume}: 1, {Volume: volume, Index: 3}: 1, {Volume: volume, Index: chunks - 1}: 1, {Volume: volume - 1}: 2, {Volume: volume + 1}: 2,
			} {
				if layers, err := h.server.store.Digest(ref); err != nil || len(layers) != want {
					t.Errorf("chunk %v has %d layers, want %d (%v)", ref, len(layers), want, err)
				}
			}
		}
	})
}

func TestFindClean(t *testing.T) {
	virtual(t, func(t *testing.T) {
		cell := newCell(t, 2)
		cell.configure(cell.config(0, 1, 1))
		client := cell.client(1)
		op := write(0, 1)
		op.Token.Seq = 2
		client.retry(func() error { return client.submit(0, 1, op) })

		isClean := func(asked chunk.ChunkserverID, epoch chunk.Epoch, seq chunk.Seq) bool {
			const unknown = 9
			req := wire.FindClean{Copysets: map[chunk.CopysetID]chunk.Epoch{0: epoch, unknown: 1}, Volume: volume, Ranges: []chunk.Range{{From: seq, To: seq}}}
			var clean []chunk.CopysetID
			return cell.ask(asked, wire.KindFindClean, req, &clean) == nil && len(clean) > 0
		}
		if !isClean(1, 1, 1) {
			t.Error("a copyset without a layer in the range is not clean")
		}
		if isClean(1, 1, 2) {
			t.Error("a copyset with a layer in the range is clean")
		}
		if isClean(2, 1, 1) || isClean(1, 2, 1) {
			t.Error("a member that is not the epoch's primary reports a clean copyset")
		}

		for _, h := range cell.hosts {
			h.server.flattenings.add(volume, 1)
		}
		if isClean(1, 1, 1) {
			t.Error("a copyset is clean during a flatten")
		}
	})
}

// The snapshots of a volume have 128 rollbacks in common. A purge does not journal those for each snapshot.
func TestPurgeJournalsSharedHistoryOnce(t *testing.T) {
	virtual(t, func(t *testing.T) {
		cell := newCell(t, 2)
		cell.configure(cell.config(0, 1, 1))
		client := cell.client(1)
		for _, seq := range []chunk.Seq{1, 2, 301, 302} { // rollbacks abandon the even layers
			op := write(0, 1)
			op.Token.Seq = seq
			client.retry(func() error { return client.submit(0, 1, op) })
		}

		req := wire.Purge{Epoch: 1, Volume: volume, UpTo: 1, Ranges: chunk.NewLineage()}
		for lineage := chunk.NewLineage().Freeze(1); len(req.Views) < 100; {
			req.UpTo += 2
			lineage = lineage.Rollback(req.UpTo).Freeze(req.UpTo)
			if len(lineage) > 128 {
				req.Views = append(req.Views, []byte(chunk.NewView(volume, lineage, nil).Key()))
			}
		}
		if err := cell.ask(1, wire.KindPurge, req, nil); err != nil {
			t.Fatal(err)
		}

		for _, h := range cell.hosts {
			if stats, err := h.server.store.Stats(); err != nil || stats.Journaled > 100<<10 {
				t.Errorf("%d bytes were journaled (%v)", stats.Journaled, err)
			}
			layers, err := h.server.store.Digest(chunk.Ref{Volume: volume})
			keptVisible := len(layers) == 2 && layers[0].Seq == 1 && layers[1].Seq == 301
			if err != nil || !keptVisible {
				t.Errorf("the layers are %v (%v), want 1 and 301", layers, err)
			}
		}
	})
}
