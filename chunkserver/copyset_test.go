package chunkserver

import (
	"errors"
	"net"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/replica"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/integration/testkit/memnet"
)

// A copyset whose store takes nothing any more serves no request and blocks none: not
// those who had asked before either.
func TestCopysetEndsWithItsStore(t *testing.T) {
	t.Parallel()
	cell := &cell{leader: newLeader(t)}
	options := small(t.TempDir())
	disk := &failing{FS: options.FS}
	options.FS = disk
	s, err := New(Config{Dir: "unused", Servers: []string{cell.address}, Listeners: []net.Listener{memnet.Listen()}, Dial: memnet.Dial, Store: options})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	ended := make(chan error, 1)
	go func() { ended <- s.Run(t.Context()) }()
	cell.process(1, 0)
	cell.configure(cell.config(0, 1, 1))
	c := s.copyset(0)
	answers := make(chan error, 3)
	submit := func() {
		c.request(func(t replica.Ticket) replica.Event {
			return replica.Submit{Ticket: t, Epoch: 1, Op: write(0, 1)}
		}, func(r replica.Reply) { answers <- r.Err })
	}
	disk.stalled.Lock()
	submit()
	disk.broken.Store(true)
	disk.stalled.Unlock()
	<-s.store.Failed()
	submit()
	submit()
	for range 3 {
		select {
		case err := <-answers:
			if !errors.Is(err, chunk.ErrStopped) {
				t.Errorf("a write that can't be journaled is answered with %v", err)
			}
		case <-time.After(20 * time.Second):
			t.Fatal("a write is not answered")
		}
	}
	if c.serving.Load() != 0 {
		t.Error("the copyset still serves")
	}
	if err := <-ended; !errors.Is(err, chunk.ErrStopped) {
		t.Errorf("run: %v", err)
	}
}

// Copies with the same history have the same sum; one that lacks something has not, nor one
// whose last operations can't be seen yet.
func TestDigest(t *testing.T) {
	virtual(t, func(t *testing.T) {
		cell := newCell(t, 3)
		cell.configure(cell.config(0, 1, 1))
		client := cell.client(1)
		client.mustWrite(0, 1, 0, 1)
		digests := func() (digests [3]wire.Digested) {
			for i := range digests {
				var found []wire.Digested
				req := wire.Digest{Copysets: 1, Roots: map[chunk.VolumeID]chunk.VolumeID{volume: volume}}
				if err := cell.ask(chunk.ChunkserverID(i+1), wire.KindDigest, req, &found); err != nil || len(found) != 1 {
					t.Fatalf("chunkserver %d: %+v, %v", i+1, found, err)
				}
				digests[i] = found[0]
			}
			return digests
		}
		same := digests()
		if same[0].Layers != 1 || !same[0].Settled || !cmp.Equal(same[0], same[1]) || !cmp.Equal(same[0], same[2]) {
			t.Errorf("after a write: %+v", same)
		}
		cell.configure(cell.without(0, 2, 1, 3, chunk.Out))
		client.mustWrite(0, 2, 0, 2)
		if d := digests(); !cmp.Equal(d[0], d[1]) || d[0].Sum == d[2].Sum || d[2] != same[2] {
			t.Errorf("after a write that one has missed: %+v", d)
		}
		c := cell.hosts[1].server.copyset(0)
		c.mu.Lock()
		last, _ := c.core.End()
		c.core.Step(replica.Receive{From: 1, Message: replica.Message{
			Kind: replica.Append, Epoch: 2, Entry: chunk.Entry{Epoch: 2, LSN: last + 1, Op: write(0, 3)},
		}})
		c.mu.Unlock()
		if d := digests(); d[1].Settled {
			t.Errorf("what has just come is in the sum: %+v", d[1])
		}
	})
}
