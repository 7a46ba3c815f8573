package chunkserver

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/replica"
	"github.com/localsnap/localsnap/chunkserver/store"
	"github.com/localsnap/localsnap/chunkserver/store/vfs/vfstest"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/integration/testkit/memnet"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// without returns a configuration of all chunkservers in which one member has a state.
func (l *leader) without(id chunk.CopysetID, epoch chunk.Epoch, primary, chunkserver chunk.ChunkserverID, state chunk.MemberState) chunk.Copyset {
	c := l.config(id, epoch, primary)
	c.Member(chunkserver).State = state
	return c
}

// synced waits until the primary reports that a member may be in sync.
func (l *leader) synced(id chunk.CopysetID, epoch chunk.Epoch, primary, chunkserver chunk.ChunkserverID) {
	l.t.Helper()
	l.await(fmt.Sprintf("chunkserver %d synced in epoch %d", chunkserver, epoch), func() bool {
		return slices.ContainsFunc(l.signs[primary].Reports, func(r wire.Report) bool {
			return r.Copyset == id && r.Epoch == epoch && slices.Contains(r.Synced, chunkserver)
		})
	})
}

// A member that was out while others wrote, and that has an operation that
// no other member has, is sent what differs, while writes go on.
func TestReturningMemberIsBroughtUpToDate(t *testing.T) {
	virtual(t, func(t *testing.T) {
		cell := newCell(t, 3)
		cell.configure(cell.config(0, 1, 1))
		client := cell.client(1)
		const blocks = 1024
		for i := range uint32(blocks) {
			client.mustWrite(0, 1, i*chunk.BlockSize, byte(i))
		}
		cell.configure(cell.without(0, 2, 1, 3, chunk.Out))
		for i := range uint32(10) {
			client.mustWrite(0, 2, i*chunk.BlockSize, byte(100+i))
		}
		cell.configure(cell.without(0, 3, 1, 3, chunk.Syncing))
		for i := range uint32(20) {
			client.mustWrite(0, 3, (5+i)*chunk.BlockSize, byte(200+i))
		}
		cell.synced(0, 3, 1, 3)
		cell.configure(cell.config(0, 4, 1))
		client.mustWrite(0, 4, 0, 255)
		same(t, cell.hosts[0], cell.hosts[2])
		if copied := cell.hosts[2].server.copied.Load(); copied == 0 || copied > 35*chunk.BlockSize {
			t.Errorf("%d bytes were copied, at most %d blocks differed", copied, 35)
		}
		// It is the primary now, and knows everything.
		cell.configure(cell.config(0, 5, 3))
		client = cell.client(3)
		client.mustRead(0, 5, 0, 255)
		client.mustRead(0, 5, 4*chunk.BlockSize, 104)
		client.mustRead(0, 5, 24*chunk.BlockSize, 219)
		client.mustRead(0, 5, 100*chunk.BlockSize, 100)
	})
}

// A member that has nothing is sent everything, also if its process ends half
// way.
func TestNewMemberIsSentEverything(t *testing.T) {
	tier.Full(t)
	virtual(t, func(t *testing.T) {
		cell := newCell(t, 3)
		cell.configure(cell.without(0, 1, 1, 3, chunk.Out))
		client := cell.client(1)
		const blocks = 2000
		for i := range uint32(blocks) {
			client.mustWrite(0, 1, i*chunk.BlockSize, byte(i))
		}
		epoch := chunk.Epoch(2)
		cell.configure(cell.without(0, epoch, 1, 3, chunk.Syncing))
		for cell.hosts[2].server.copied.Load() == 0 {
			time.Sleep(time.Millisecond)
		}
		old := cell.session(3).Incarnation
		cell.hosts[2].stop()
		cell.hosts[2].start()
		cell.process(3, old)
		epoch++
		cell.configure(cell.without(0, epoch, 1, 3, chunk.Syncing))
		cell.synced(0, epoch, 1, 3)
		same(t, cell.hosts[0], cell.hosts[2])
	})
}

// A block that is damaged in all copies doesn't keep others from being made. It stays lost in those,
// until a member with an intact replica returns.
func TestMemberIsBroughtUpToDateFromWhatIsLeft(t *testing.T) {
	virtual(t, func(t *testing.T) {
		cell := newCell(t, 3)
		cell.configure(cell.without(0, 1, 1, 3, chunk.Out))
		client := cell.client(1)
		for i := range uint32(3) {
			client.mustWrite(0, 1, i*chunk.BlockSize, byte(1+i))
		}
		damage := func(with byte) func(*store.Options) {
			return func(*store.Options) {
				for _, h := range cell.hosts[:2] {
					if h.server != nil {
						continue
					}
					file, err := os.OpenFile(dataFile(h.dir), os.O_WRONLY, 0)
					if err == nil {
						_, err = file.WriteAt(bytes.Repeat([]byte{with}, chunk.BlockSize), chunk.BlockSize)
					}
					if err := errors.Join(err, file.Close()); err != nil {
						t.Fatal(err)
					}
				}
			}
		}
		cell.reopen(1, damage(99))
		cell.reopen(2, damage(98))
		cell.configure(cell.without(0, 2, 1, 3, chunk.Syncing))
		cell.synced(0, 2, 1, 3)
		if left := cell.hosts[2].server.store.Scrub().Left; left != 1 {
			t.Errorf("who has got a copy without 1 block knows of %d that it lacks", left)
		}

		cell.configure(cell.config(0, 3, 3))
		client = cell.client(3)
		client.mustRead(0, 3, 0, 1)
		client.mustRead(0, 3, 2*chunk.BlockSize, 3)
		if _, err := client.read(0, 3, chunk.BlockSize, chunk.BlockSize); !errors.Is(err, chunk.ErrDamaged) {
			t.Errorf("a block that is lost: %v", err)
		}
		cell.reopen(2, damage(2))
		cell.configure(cell.config(0, 4, 3))
		client.mustRead(0, 4, chunk.BlockSize, 2)
	})
}

// Nothing has to be written for it after all processes were restarted.
func TestMemberIsBroughtUpToDateAfterARestart(t *testing.T) {
	virtual(t, func(t *testing.T) {
		cell := newCell(t, 3)
		cell.configure(cell.config(0, 1, 1))
		client := cell.client(1)
		client.mustWrite(0, 1, 0, 1)
		cell.configure(cell.without(0, 2, 1, 3, chunk.Out))
		client.mustWrite(0, 2, 0, 2)
		cell.restart()
		cell.configure(cell.without(0, 3, 1, 3, chunk.Syncing))
		cell.synced(0, 3, 1, 3)
		same(t, cell.hosts[0], cell.hosts[2])
	})
}

// What a chunkserver has of a copyset that it is no member of any more is
// dropped.
func TestCopysetOfOthersIsDropped(t *testing.T) {
	virtual(t, func(t *testing.T) {
		cell := newCell(t, 3)
		cell.configure(cell.config(0, 1, 1))
		client := cell.client(1)
		client.mustWrite(0, 1, 0, 1)
		without := cell.config(0, 2, 1)
		without.Members = without.Members[:2]
		cell.configure(without)
		client.mustWrite(0, 2, 0, 2)
		s := cell.hosts[2].server.store
		polltest.Await(t, "drop of what is left", func() bool {
			left, err := s.Survey(0, chunk.Ref{}, 1, 0)
			return err == nil && len(left) == 0
		})
		// It can become a member again, like any other.
		cell.configure(cell.without(0, 3, 1, 3, chunk.Syncing))
		cell.synced(0, 3, 1, 3)
		cell.configure(cell.config(0, 4, 1))
		client.mustWrite(0, 4, chunk.BlockSize, 3)
		same(t, cell.hosts[0], cell.hosts[2])
	})
}

// Dropping takes long where there is much to be dropped. Nothing waits for that: a chunkserver
// that says nothing meanwhile would be taken for failed.
func TestDropKeepsNobodyWaiting(t *testing.T) {
	virtual(t, func(t *testing.T) {
		cell := newCell(t, 3)
		cell.configure(cell.config(0, 1, 1))
		cell.client(1).mustWrite(0, 1, 0, 1)
		s := cell.hosts[2].server
		c := s.copyset(0)
		if err := c.decide(func(t replica.Ticket) replica.Event { return replica.Seal{Ticket: t, Epoch: 2} }); err != nil {
			t.Fatal(err)
		}
		busy := make(chan struct{})
		entry := chunk.Entry{Copyset: 9, Epoch: 1, LSN: 1, Op: write(0, 1)}
		if err := s.store.Append(t.Context(), []chunk.Entry{entry}, func(error) { <-busy }); err != nil {
			t.Fatal(err)
		}
		without := cell.config(0, 2, 1)
		without.Members = without.Members[:2]
		done := make(chan error, 1)
		go func() {
			err := s.applyConfig(without)
			s.reports()
			done <- err
		}()
		select {
		case err := <-done:
			if err != nil {
				t.Error(err)
			}
			close(busy)
		case <-time.After(10 * time.Second):
			t.Error("a heartbeat waits until the copyset is dropped")
			close(busy)
			<-done
		}
		polltest.Await(t, "drop of what is left", func() bool {
			left, err := s.store.Survey(0, chunk.Ref{}, 1, 0)
			return err == nil && len(left) == 0
		})
	})
}

// A pull that is cut off has not compared everything, and does not say that it has.
func TestPullThatIsCutOffIsNotDone(t *testing.T) {
	virtual(t, func(t *testing.T) {
		cell := newCell(t, 2)
		cell.configure(cell.config(0, 1, 2))
		cell.client(2).mustWrite(0, 1, 0, 1) // so that the two are connected
		s := cell.hosts[0].server
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		p := pull{copyset: s.copyset(0), primary: 2, stream: wire.Stream{Epoch: 1}}
		if err := p.try(ctx, false); !errors.Is(err, context.Canceled) {
			t.Errorf("the pull ended with %v", err)
		}
	})
}

// Copysets that can't be resynced, however often that is tried, don't keep others
// from it.
func TestHopelessPullsTakeTurns(t *testing.T) {
	virtual(t, func(t *testing.T) {
		cell := newCell(t, 3)
		cell.configure(cell.without(0, 1, 1, 3, chunk.Out))
		cell.client(1).mustWrite(0, 1, 0, 1)
		s := cell.hosts[2].server
		for i := range chunk.CopysetID(maxPulling) {
			hopeless := pull{copyset: s.copyset(1 + i), primary: 99, stream: wire.Stream{Copyset: 1 + i, Epoch: 1}}
			s.running.Go(func() { hopeless.run(s.ctx) })
		}
		cell.configure(cell.without(0, 2, 1, 3, chunk.Syncing))
		cell.synced(0, 2, 1, 3)
	})
}

// A primary that is stopped does not wait until it may answer those that it brings up
// to date.
func TestStoppedPrimarySuppliesNothing(t *testing.T) {
	t.Parallel()
	cell := newCell(t, 3)
	h := cell.hosts[0]
	disk := &failing{FS: vfstest.PlainDir(h.dir)}
	cell.reopen(1, func(o *store.Options) { o.FS = disk })
	cell.configure(cell.without(0, 1, 1, 3, chunk.Syncing))
	client := cell.client(1)
	client.mustWrite(0, 1, 0, 1)
	cell.synced(0, 1, 1, 3)

	disk.stalled.Lock()
	s := wire.Submit{Epoch: 1, Op: write(0, 2)}
	client.conn.Start(wire.KindSubmit, s.AppendHead(nil), s.Op.Data, func([]byte, error) {})
	c := h.server.copyset(0)
	waiting := func(n int) func() bool {
		return func() bool {
			c.mu.Lock()
			defer c.mu.Unlock()
			return len(c.waiting) == n
		}
	}
	polltest.Await(t, "the write", waiting(1))
	_, epoch, round, _ := cell.hosts[2].server.copyset(0).core.Pulling()
	pull := wire.Pull{Stream: wire.Stream{Epoch: epoch, Round: round}, Part: chunk.Part{Ref: write(0, 0).Ref, Seq: 1}}
	cell.hosts[2].server.link(1).Start(wire.KindPullAll, (&wire.PullAll{Parts: []wire.Pull{pull}}).Append(nil), nil, func([]byte, error) {})
	polltest.Await(t, "the pull", waiting(2))
	h.cancel()
	<-h.server.ctx.Done()
	polltest.Await(t, "the client's connection to close", func() bool { return client.conn.Err() != nil })
	disk.stalled.Unlock()
	polltest.Await(t, "the chunkserver to stop", func() bool { return len(h.ended) > 0 })
}

// A block that is damaged on disk is never returned: it is repaired from
// another member's copy, on reading, and by the search for damage.
func TestDamagedBlocksAreMended(t *testing.T) {
	virtual(t, func(t *testing.T) {
		cell := newCell(t, 3)
		cell.configure(cell.config(0, 1, 1))
		client := cell.client(1)
		for i := range uint32(4) {
			client.mustWrite(0, 1, i*chunk.BlockSize, byte(1+i))
		}
		for i, h := range cell.hosts[:2] {
			if err := h.server.store.Checkpoint(t.Context()); err != nil {
				t.Fatal(err)
			}
			damage(t, h.dir, int64(i+1)*chunk.BlockSize)
		}
		client.mustRead(0, 1, chunk.BlockSize, 2)
		client.mustRead(0, 1, 2*chunk.BlockSize, 3)
		if err := cell.hosts[1].server.store.Check(t.Context(), cell.hosts[1].server.repairFinding); err != nil {
			t.Fatal(err)
		}
		for _, h := range cell.hosts {
			var found []string
			if err := h.server.store.Check(t.Context(), func(f store.Finding) { found = append(found, f.String()) }); err != nil || len(found) > 0 {
				t.Errorf("left damaged: %q, %v", found, err)
			}
		}
	})
}

// A peer that is paused, and takes requests but answers none, does not keep a
// block from being repaired by another.
func TestDamagedBlocksAreMendedBesideASilentPeer(t *testing.T) {
	virtual(t, func(t *testing.T) {
		cell := newCell(t, 3)
		cell.configure(cell.config(0, 1, 1))
		client := cell.client(1)
		const blocks = 8
		for i := range uint32(blocks) {
			client.mustWrite(0, 1, i*chunk.BlockSize, byte(1+i))
		}
		s := cell.hosts[0].server
		if err := s.store.Checkpoint(t.Context()); err != nil {
			t.Fatal(err)
		}
		address := serve(t, func(*wire.Conn, wire.Hello) (wire.Handler, error) { return silent{}, nil })
		conn, err := wire.Dial(t.Context(), memnet.Dial, address, wire.Hello{Session: "x"}, wire.RejectAll{})
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		s.mu.Lock()
		s.peers[2].conn = conn
		s.mu.Unlock()
		for i := range uint32(blocks) {
			damage(t, cell.hosts[0].dir, int64(i)*chunk.BlockSize)
			client.mustRead(0, 1, i*chunk.BlockSize, byte(1+i))
		}
	})
}

// silent is a handler that answers nothing.
type silent struct{ wire.RejectAll }

func (silent) Handle(*wire.Request) {}

// damage flips a byte in the data file of a directory.
func damage(t *testing.T, dir string, off int64) {
	file, err := os.OpenFile(dataFile(dir), os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	var b [1]byte
	if _, err := file.ReadAt(b[:], off); err != nil {
		t.Fatal(err)
	}
	b[0] ^= 0x40
	if _, err := file.WriteAt(b[:], off); err != nil {
		t.Fatal(err)
	}
}

// purge frees what the head does not show of a chunk, up to a sequence number.
func purge(index uint32, upTo chunk.Seq) chunk.Op {
	return chunk.Op{Kind: chunk.OpPurge, Ref: chunk.Ref{Volume: volume, Index: index}, Views: []*chunk.View{head()}, UpTo: upTo}
}

// Space is freed while a member is resynced. The member has only a part of what
// hides the rest then, so it frees something else; but in the end it has the same as the
// others.
func TestPurgeBesideAMemberThatIsSyncing(t *testing.T) {
	virtual(t, func(t *testing.T) {
		cell := newCell(t, 3)
		cell.configure(cell.config(0, 1, 1))
		client := cell.client(1)
		const parts = 12
		layer := func(epoch chunk.Epoch, seq chunk.Seq) {
			for i := range uint32(parts) {
				op := write(0, byte(seq))
				op.Ref.Index, op.Token.Seq = i, seq
				client.retry(func() error { return client.submit(0, epoch, op) })
			}
		}
		layer(1, 1)
		cell.configure(cell.without(0, 2, 1, 3, chunk.Out))
		layer(2, 2)
		cell.limit(wire.RebuildLimits{Rebuild: 1})
		cell.configure(cell.without(0, 3, 1, 3, chunk.Syncing))
		member := cell.hosts[2].server
		polltest.Await(t, "the first copy", func() bool { return member.copied.Load() > 0 })
		for i := range uint32(parts) {
			client.retry(func() error { return cell.submit(1, 3, purge(i, 2)) })
		}
		if copied := member.copied.Load(); copied >= parts*chunk.BlockSize {
			t.Fatal("all was copied before the purge")
		}
		cell.limit(wire.RebuildLimits{})
		cell.synced(0, 3, 1, 3)
		for i := range uint32(parts) {
			sameChunk(t, cell.hosts[0], cell.hosts[2], chunk.Ref{Volume: volume, Index: i})
		}
	})
}

// A member ends when it has everything, and has not heard yet that it is in sync. Its store is
// whole once the primary goes on with it, and not before.
func TestSyncedMemberIsRestarted(t *testing.T) {
	virtual(t, func(t *testing.T) {
		cell := newCell(t, 3)
		cell.configure(cell.without(0, 1, 1, 3, chunk.Out))
		cell.client(1).mustWrite(0, 1, 0, 7)
		cell.configure(cell.without(0, 2, 1, 3, chunk.Syncing))
		cell.synced(0, 2, 1, 3)
		cell.restart()
		member, config := cell.hosts[2].server, cell.config(0, 3, 1)
		if err := cell.ask(3, wire.KindConfigure, wire.Configure{Copysets: []chunk.Copyset{config}}, nil); err != nil {
			t.Fatal(err)
		}
		if member.store.Whole(0) != 0 {
			t.Error("the store is whole, and no peer has heard of it")
		}
		cell.configure(config)
		cell.client(1).mustWrite(0, 3, 0, 8)
		polltest.Await(t, "the store to be whole", func() bool { return member.store.Whole(0) == 3 })
		same(t, cell.hosts[0], cell.hosts[2])
	})
}
