package chunkserver

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/internal/margin"
	"github.com/localsnap/localsnap/chunkserver/store"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
)

// queryTrim asks about the first two blocks of a view's first chunk.
func (c *client) queryTrim(epoch chunk.Epoch, view *chunk.View, token chunk.Token) ([]byte, error) {
	query := wire.TrimQuery{Token: token, View: []byte(view.Key())}
	for block := range uint32(2) {
		query.Ranges = append(query.Ranges, wire.TrimRange{Epoch: epoch, Off: block * chunk.BlockSize, Len: chunk.BlockSize})
	}
	return c.call(wire.KindTrimQuery, query.Append(nil), nil)
}

func (c *client) expectVerdicts(what string, epoch chunk.Epoch, view *chunk.View, token chunk.Token, want ...byte) {
	c.t.Helper()
	var got []byte
	c.retry(func() (err error) {
		got, err = c.queryTrim(epoch, view, token)
		return err
	})
	if !slices.Equal(got, want) {
		c.t.Errorf("%s: the verdicts are %v, want %v", what, got, want)
	}
}

var firstWriter = chunk.Token{Attachment: 1, Seq: 1}

func TestTrimQueryUsesTheWritersView(t *testing.T) {
	virtual(t, func(t *testing.T) {
		cell := newCell(t, 3)
		cell.configure(cell.config(0, 1, 1))
		client := cell.client(1)
		client.expectVerdicts("an empty volume", 1, head(), firstWriter, wire.TrimOmit, wire.TrimOmit)
		for i, h := range cell.hosts {
			if volumes, err := h.server.store.Volumes(); len(volumes) > 0 || err != nil {
				t.Errorf("chunkserver %d has chunks of the volumes %v, %v", i+1, volumes, err)
			}
		}
		client.mustWrite(0, 1, 0, 1)
		snapshot := chunk.NewView(volume, chunk.NewLineage().Freeze(1), nil)
		later := chunk.Token{Attachment: 2, Seq: 2}
		client.expectVerdicts("an older layer", 1, head(), later, wire.TrimSubmit, wire.TrimOmit)
		client.expectVerdicts("a clone", 1, chunk.NewView(volume+1, chunk.NewLineage(), snapshot), later, wire.TrimSubmit, wire.TrimOmit)
		if _, err := client.queryTrim(1, snapshot, later); !errors.Is(err, chunk.ErrInvalid) {
			t.Errorf("a view that is not the writer's: %v", err)
		}
		client.retry(func() error {
			return cell.submit(1, 1, chunk.Op{Kind: chunk.OpFence, Ref: chunk.Ref{Volume: volume}, Token: later})
		})
		if _, err := client.queryTrim(1, head(), firstWriter); !errors.Is(err, chunk.ErrFenced) {
			t.Errorf("a fenced writer: %v", err)
		}
	})
}

// The primary's store shows an uncommitted trim, which may still be lost.
func TestTrimQueryWaitsForCommittedState(t *testing.T) {
	virtual(t, func(t *testing.T) {
		cell := newCell(t, 3)
		cell.configure(cell.config(0, 1, 1))
		client := cell.client(1)
		client.mustWrite(0, 1, 0, 1)
		cell.hosts[0].unheard.Store(true)
		zero := wire.Submit{Epoch: 1, Op: chunk.Op{Kind: chunk.OpZero, Ref: chunk.Ref{Volume: volume}, Token: firstWriter, Len: chunk.BlockSize}}
		client.conn.Start(wire.KindSubmit, zero.AppendHead(nil), nil, func([]byte, error) {})
		polltest.Await(t, "the primary to apply the trim", func() bool {
			return cell.hosts[0].server.store.ReadsZeros(head(), zero.Op.Ref, 0, chunk.BlockSize)
		})
		if verdicts, err := client.queryTrim(1, head(), firstWriter); !errors.Is(err, chunk.ErrNotReady) {
			t.Errorf("the query returns %v, %v", verdicts, err)
		}
	})
}

// A primary that was deposed without its knowledge has missed a write. It must not let a trim omit that block, even
// while it is a syncing member later.
func TestDeposedPrimaryOmitsNoTrim(t *testing.T) {
	virtual(t, func(t *testing.T) {
		cell := newCell(t, 3)
		cell.configure(cell.config(0, 1, 1))
		deposed, successor := cell.client(1), cell.client(2)
		deposed.expectVerdicts("before the failover", 1, head(), firstWriter, wire.TrimOmit, wire.TrimOmit)
		cell.hosts[0].unheard.Store(true)
		next := wire.Configure{Copysets: []chunk.Copyset{cell.without(0, 2, 2, 1, chunk.Out)}, Peers: make(map[chunk.ChunkserverID]string)}
		for id := chunk.ChunkserverID(1); id <= 3; id++ {
			next.Peers[id] = cell.session(id).Address
		}
		if err := cell.ask(2, wire.KindConfigure, next, nil); err != nil {
			t.Fatal(err)
		}
		successor.mustWrite(0, 2, 0, 1)
		if err := cell.hosts[0].server.known(0).check(1); err != nil {
			t.Fatalf("the old primary knows that it was deposed: %v", err)
		}
		if verdicts, err := deposed.queryTrim(1, head(), firstWriter); err == nil {
			t.Errorf("the deposed primary returns %v", verdicts)
		}
		cell.configure(cell.without(0, 3, 2, 1, chunk.Syncing))
		if verdicts, err := deposed.queryTrim(3, head(), firstWriter); err == nil {
			t.Errorf("the syncing member returns %v", verdicts)
		}
		successor.expectVerdicts("during the resync", 3, head(), firstWriter, wire.TrimSubmit, wire.TrimOmit)
		cell.hosts[0].unheard.Store(false)
		cell.hosts[0].cutPeers()
		cell.synced(0, 3, 2, 1)
		same(t, cell.hosts[0], cell.hosts[1])
	})
}

// An older gateway submits every trim. On a full drive, only those that may hide or free data are accepted.
func TestTrimsOnAFullMember(t *testing.T) {
	virtual(t, func(t *testing.T) {
		const reserve = 64 << 20
		cell := newCell(t, 3)
		disk := cell.onSmallDisk(2, 1<<30)
		cell.reopen(2, func(o *store.Options) { o.ReserveBytes = reserve })
		cell.configure(cell.config(0, 1, 1))
		client := cell.client(1)
		client.mustWrite(0, 1, 0, 1)
		epoch := chunk.Epoch(1)
		trim := func(of chunk.VolumeID, index uint32, seq chunk.Seq) error {
			ref, token := chunk.Ref{Volume: of, Index: index}, chunk.Token{Attachment: 1, Seq: seq}
			return client.submit(0, epoch, chunk.Op{Kind: chunk.OpZero, Ref: ref, Token: token, Off: chunk.BlockSize, Len: chunk.BlockSize})
		}
		client.retry(func() error { return trim(volume, 1, 1) })

		disk.size.Store(margin.MinFree / 2)
		index := uint32(1)
		polltest.Await(t, "a useless trim to be refused", func() bool {
			index++
			return errors.Is(trim(volume, index, 1), chunk.ErrNoSpace)
		})
		if err := errors.Join(trim(volume, 0, 2), trim(volume+1, 0, 1)); err != nil {
			t.Errorf("trims over an older layer and over a parent: %v", err)
		}

		// Without the reserve files, only the space for deletions is left.
		disk.size.Store(1 << 20)
		cell.hosts[1].stop()
		if err := os.RemoveAll(filepath.Join(cell.hosts[1].dir, "reserve")); err != nil {
			t.Fatal(err)
		}
		cell.reopen(2, func(*store.Options) {})
		cell.configure(cell.config(0, 2, 1))
		epoch = 2
		client.retry(func() error { return trim(volume, 0, 2) })
		clone := volume + 1
		polltest.Await(t, "a trim that adds entries to wait", func() bool {
			clone++
			return errors.Is(trim(clone, 0, 1), chunk.ErrNotReady)
		})
		if err := trim(volume, 0, 2); err != nil {
			t.Errorf("a trim that adds no entry: %v", err)
		}
		disk.size.Store(1 << 30)
		client.retry(func() error { return trim(clone, 0, 1) })
	})
}
