package chunkserver

import (
	"bytes"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/internal/race"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

const largeWrite = 128 << 10

// chain is a cell of three with one copyset. Chunkserver 1 is the primary, and 2 relays to 3.
type chain struct {
	*cell
	gateway *client
	writes  byte
}

func newChain(t *testing.T) *chain {
	c := &chain{cell: newCell(t, 3)}
	c.configure(c.config(0, 1, 1))
	c.gateway = c.client(1)
	c.gateway.mustWrite(0, 1, 0, 1)
	synctest.Wait()
	return c
}

func (c *chain) link(from, to chunk.ChunkserverID) *link {
	address, h := c.session(to).Address, c.hosts[from-1]
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.links[address]
}

// next returns a large write with new content.
func (c *chain) next() chunk.Op {
	c.writes++
	op := write(0, 0)
	op.Len, op.Data = largeWrite, bytes.Repeat([]byte{c.writes}, largeWrite)
	op.Sums = chunk.Checksums(nil, op.Data)
	return op
}

// write makes a large write, and returns how long it took.
func (c *chain) write() time.Duration {
	c.t.Helper()
	began := time.Now()
	if err := c.gateway.submit(0, 1, c.next()); err != nil {
		c.t.Fatal(err)
	}
	c.check(c.writes)
	return time.Since(began)
}

// writeDeposited makes a large write after it has deposited data with chunkserver 3.
func (c *chain) writeDeposited(op chunk.Op, data []byte, pause time.Duration) {
	c.t.Helper()
	id, ok := c.hosts[2].server.Deposit(0, 1, data)
	if !ok {
		c.t.Fatal("the secondary declined the deposit")
	}
	time.Sleep(pause)
	s := wire.Submit{Epoch: 1, Op: op}
	if _, err := c.gateway.call(wire.KindDeposited, s.AppendHead(id.Append(nil)), op.Data); err != nil {
		c.t.Fatal(err)
	}
	c.check(op.Data[0])
}

// check compares the first block of every replica.
func (c *chain) check(fill byte) {
	c.t.Helper()
	got := make([]byte, chunk.BlockSize)
	for i, h := range c.hosts {
		if err := h.server.store.ReadAt(head(), chunk.Ref{Volume: volume}, got, 0); err != nil || got[0] != fill {
			c.t.Fatalf("chunkserver %d has write %d, want %d: %v", i+1, got[0], fill, err)
		}
	}
}

// expect checks how many large writes have crossed the links from 1 to 2, 1 to 3 and 2 to 3 since the
// last call.
func (c *chain) expect(when string, want [3]int64) {
	c.t.Helper()
	var got [3]int64
	for i, l := range []*link{c.link(1, 2), c.link(1, 3), c.link(2, 3)} {
		got[i] = l.sent.Swap(0) / largeWrite
	}
	if got != want {
		c.t.Errorf("%s: the links carried %v writes, want %v", when, got, want)
	}
}

func TestLargeWriteCrossesEachLinkOnce(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := newChain(t)
		c.write()
		c.expect("with a relay", [3]int64{1, 0, 1})
		op := c.next()
		c.writeDeposited(op, op.Data, 0)
		c.expect("with a deposit", [3]int64{1, 0, 0})
	})
}

// A small write must not overtake a large one whose data is still on its way.
func TestMessagesWaitBehindDetachedEntry(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := newChain(t)
		c.link(2, 3).rate.Store(10 * largeWrite)
		replies := make(chan error, 2)
		for _, op := range []chunk.Op{c.next(), write(0, 99)} {
			s := wire.Submit{Epoch: 1, Op: op}
			c.gateway.conn.Start(wire.KindSubmit, s.AppendHead(nil), op.Data, func(_ []byte, err error) { replies <- err })
		}
		c.configure(c.config(1, 1, 1))
		c.gateway.mustWrite(1, 1, largeWrite, 1)
		if len(replies) > 0 {
			t.Error("another copyset waited for the payload")
		}
		for range 2 {
			if err := <-replies; err != nil {
				t.Fatal(err)
			}
		}
		c.check(99)
		c.expect("in the end", [3]int64{1, 0, 1})
	})
}

func TestCutBetweenSecondaries(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := newChain(t)
		c.link(2, 3).cut.Store(true)
		c.link(3, 2).cut.Store(true)
		for _, direction := range []string{"from 2 to 3", "from 3 to 2"} {
			if took := c.write(); took == 0 || took > time.Second {
				t.Errorf("a write that was relayed %s took %v", direction, took)
			}
		}
		c.expect("until both relays have failed", [3]int64{2, 2, 0})
		if took := c.write(); took > 0 {
			t.Errorf("a write took %v during the pause", took)
		}
		c.expect("during the pause", [3]int64{1, 1, 0})
		if reports := c.hosts[0].server.reports(); len(reports) > 0 {
			t.Errorf("the primary reports %+v", reports)
		}

		c.link(2, 3).cut.Store(false)
		c.link(3, 2).cut.Store(false)
		time.Sleep(time.Minute)
		c.write()
		c.expect("after the repair", [3]int64{1, 0, 1})
	})
}

// A relay that delivers every payload in time, but is slower than the primary's own link, is given up.
func TestSlowRelay(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := newChain(t)
		c.link(2, 3).rate.Store(10 * largeWrite)
		c.link(3, 2).rate.Store(10 * largeWrite)
		var took time.Duration
		for range 30 {
			took += c.write()
		}
		if took > 1500*time.Millisecond {
			t.Errorf("the writes took %v, and 3s without a fallback", took)
		}
	})
}

// A deep queue makes entries wait long, although the relay works.
func TestDeepQueueKeepsRelay(t *testing.T) {
	if race.Enabled {
		t.Skip("writes 120 MiB; make test-long runs it without the race detector")
	}
	virtual(t, func(t *testing.T) {
		c := newChain(t)
		c.link(1, 2).rate.Store(50 << 20)
		op := c.next()
		var writes errgroup.Group
		for range 320 {
			writes.Go(func() error { return c.gateway.submit(0, 1, op) })
		}
		if err := writes.Wait(); err != nil {
			t.Fatal(err)
		}
		c.expect("after 0.8 s", [3]int64{320, 0, 320})
	})
}

func TestUnusableDeposit(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := newChain(t)
		c.writeDeposited(c.next(), make([]byte, largeWrite), 0)
		c.expect("with other data", [3]int64{1, 1, 0})
		op := c.next()
		c.writeDeposited(op, op.Data[:largeWrite/2], 0)
		c.expect("with too little data", [3]int64{1, 1, 0})
		op = c.next()
		c.writeDeposited(op, op.Data, time.Minute)
		c.expect("after the deposit has expired", [3]int64{1, 1, 0})
	})
}

// The primary's connection breaks while an entry waits for its payload.
func TestReconnectWhileEntryWaits(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := newChain(t)
		c.link(2, 3).rate.Store(4 * largeWrite)
		time.AfterFunc(100*time.Millisecond, c.hosts[0].cutPeers)
		if took := c.write(); took >= 250*time.Millisecond {
			t.Errorf("the write took %v, so it waited for the relay", took)
		}
		if err := c.gateway.submit(0, 1, write(0, 99)); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Second) // the payload arrives
		c.check(99)
	})
}

// A secondary serves a block that was just written, if the read carries the write's commit point.
func TestLocalReadOfFreshBlock(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := newChain(t)
		s := wire.Submit{Epoch: 1, Op: write(0, 42)}
		reply, err := c.gateway.call(wire.KindSubmit, s.AppendHead(nil), s.Op.Data)
		if err != nil {
			t.Fatal(err)
		}
		secondary := c.client(2)
		read := wire.Read{Epoch: 1, Len: chunk.BlockSize, View: []byte(head().Key()), Local: true}
		read.Committed = wire.ParseCommitted(reply) - 1
		if _, err := secondary.call(wire.KindRead, read.Append(nil), nil); !errors.Is(err, chunk.ErrNotReady) {
			t.Errorf("with an earlier commit point: %v", err)
		}
		read.Committed++
		if got, err := secondary.call(wire.KindRead, read.Append(nil), nil); err != nil || got[0] != 42 {
			t.Errorf("with the write's commit point: %v", err)
		}
	})
}
