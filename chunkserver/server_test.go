package chunkserver

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/localsnap/localsnap/chunkserver/ancestry"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/integration/testkit/memnet"
)

// Two copysets with different primaries don't get into each other's way.
func TestWritesAreReadBack(t *testing.T) {
	virtual(t, func(t *testing.T) {
		cell := newCell(t, 3)
		cell.configure(cell.config(0, 1, 2), cell.config(1, 1, 3))
		for id, primary := range []chunk.ChunkserverID{2, 3} {
			client := cell.client(primary)
			for i := range uint32(20) {
				client.mustWrite(chunk.CopysetID(id), 1, i*chunk.BlockSize, byte(10*id)+byte(i))
			}
			for i := range uint32(20) {
				client.mustRead(chunk.CopysetID(id), 1, i*chunk.BlockSize, byte(10*id)+byte(i))
			}
		}
		for _, h := range cell.hosts[1:] {
			same(t, cell.hosts[0], h)
		}
	})
}

// same checks that two stores hold the same: what was acknowledged has been
// applied at every member.
func same(t *testing.T, a, b *host) {
	t.Helper()
	sameChunk(t, a, b, chunk.Ref{Volume: volume})
}

func sameChunk(t *testing.T, a, b *host, ref chunk.Ref) {
	t.Helper()
	want, err := a.server.store.Digest(ref)
	if err != nil {
		t.Fatal(err)
	}
	got, err := b.server.store.Digest(ref)
	if err != nil {
		t.Fatal(err)
	}
	if len(want) == 0 || !slices.Equal(want, got) {
		t.Fatalf("stores differ: %v and %v", want, got)
	}
}

// What was acknowledged is there when all processes were restarted and configured
// again, whichever member is the primary then; before, nothing is served.
func TestRestartOfAll(t *testing.T) {
	virtual(t, func(t *testing.T) {
		cell := newCell(t, 3)
		cell.configure(cell.config(0, 1, 1))
		client := cell.client(1)
		for i := range uint32(10) {
			client.mustWrite(0, 1, i*chunk.BlockSize, byte(i))
		}
		cell.restart()

		cell.configure(chunk.Copyset{ID: 5, Epoch: 1}) // tells addresses only
		if _, err := cell.client(1).read(0, 1, 0, chunk.BlockSize); !errors.Is(err, chunk.ErrNotReady) {
			t.Fatalf("read before the copyset is configured: %v", err)
		}
		cell.configure(cell.config(0, 2, 3))
		client = cell.client(3)
		for i := range uint32(10) {
			client.mustRead(0, 2, i*chunk.BlockSize, byte(i))
		}
		if err := client.submit(0, 1, write(0, 99)); !errors.Is(err, chunk.ErrStaleEpoch) {
			t.Fatalf("write under the old epoch: %v", err)
		}
		client.mustWrite(0, 2, 0, 77)
		client.mustRead(0, 2, 0, 77)
	})
}

// A restore learns from a seal that a copyset was recreated, and that a former member has no replica.
func TestSealAfterLossAndLeaving(t *testing.T) {
	virtual(t, func(t *testing.T) {
		cell := newCell(t, 2)
		recreated, left := cell.config(0, 1, 1), cell.config(1, 2, 2)
		recreated.Members, recreated.Loss = recreated.Members[:1], chunk.Loss{Attachment: 7, Volume: 3}
		left.Members = left.Members[1:]
		cell.configure(recreated, cell.config(1, 1, 2))
		cell.configure(left)
		sealed, err := cell.seal(1, map[chunk.CopysetID]chunk.Epoch{0: 9, 1: 9})
		want := []wire.Sealed{{Copyset: 0, Epoch: 1, LSN: 2, Term: cell.firstTerm(), Whole: true, InSync: 1, Loss: recreated.Loss}, {Copyset: 1}}
		if err != nil || !slices.Equal(sealed, want) {
			t.Errorf("seal: %v, %v, want %v", sealed, err, want)
		}
	})
}

// firstTerm returns the ID of the term of chunkserver 1 in epoch 1.
func (c *cell) firstTerm() uint64 {
	return uint64(ancestry.Mark(chunk.Position{}, 1, 1, c.session(1).Incarnation).Ref.Volume)
}

// A seal shuts the primary up, and one that comes too late is refused.
func TestSeal(t *testing.T) {
	virtual(t, func(t *testing.T) {
		cell := newCell(t, 3)
		cell.configure(cell.config(0, 1, 1), cell.config(1, 4, 1))
		client := cell.client(1)
		client.mustWrite(0, 1, 0, 1)
		sealed, err := cell.seal(1, map[chunk.CopysetID]chunk.Epoch{0: 2, 1: 5, 9: 3})
		want := []wire.Sealed{{Copyset: 0, Epoch: 1, LSN: 2, Term: cell.firstTerm(), Whole: true, InSync: 1}, {Copyset: 1, Whole: true, InSync: 4}, {Copyset: 9}}
		if err != nil || !slices.Equal(sealed, want) {
			t.Fatalf("seal: %v, %v, want %v", sealed, err, want)
		}
		if err := client.submit(0, 1, write(0, 2)); !errors.Is(err, chunk.ErrStaleEpoch) {
			t.Fatalf("write under the sealed epoch: %v", err)
		}
		if _, err := client.read(0, 1, 0, chunk.BlockSize); !errors.Is(err, chunk.ErrStaleEpoch) {
			t.Fatalf("read under the sealed epoch: %v", err)
		}
		if _, err := cell.seal(1, map[chunk.CopysetID]chunk.Epoch{0: 3, 1: 4}); !errors.Is(err, chunk.ErrStaleEpoch) {
			t.Fatalf("seal below what is promised: %v", err)
		}
	})
}

// A chunkserver reports peers that don't answer, and all of them before it
// takes one for a member that lags.
func TestSilentPeersAreReported(t *testing.T) {
	virtual(t, func(t *testing.T) {
		cell := newCell(t, 3)
		cell.configure(cell.config(0, 1, 1))
		client := cell.client(1)
		client.mustWrite(0, 1, 0, 1)
		cell.hosts[0].unheard.Store(true)
		written := make(chan error)
		go func() { written <- client.submit(0, 1, write(0, 2)) }() // waits for both
		cell.await("both others to be missed", func() bool {
			if len(cell.signs[1].Reports) > 0 {
				t.Errorf("one that is cut off reports %+v", cell.signs[1].Reports)
			}
			return slices.Equal(cell.signs[1].Silent, []chunk.ChunkserverID{2, 3})
		})
		cell.hosts[0].unheard.Store(false)
		cell.hosts[0].cut() // what was lost would be missing
		cell.await("all peers to reply again", func() bool { return len(cell.signs[1].Silent) == 0 })
		if err := <-written; err != nil {
			t.Error(err)
		}
	})
}

// A busy chunkserver sends pings in each period to peers that share a copyset, and to those that
// owe one; of others seldom.
func TestFewArePinged(t *testing.T) {
	t.Parallel()
	shared, left := new(copyset), new(copyset)
	shared.members.Store(&[]chunk.Member{{Chunkserver: 1}, {Chunkserver: 2}, {Chunkserver: 3}})
	left.members.Store(new([]chunk.Member))
	s := &Server{copysets: map[chunk.CopysetID]*copyset{0: shared, 1: left, 2: new(copyset)}, peers: make(map[chunk.ChunkserverID]*peer)}
	for id := range chunk.ChunkserverID(100) {
		s.peers[id+2] = &peer{id: id + 2}
	}
	s.peers[101].missed.Store(1)
	asked := make(map[chunk.ChunkserverID]int)
	for period := range seldom {
		s.active.Store(true)
		due := s.due(period)
		if len(due) > 10 {
			t.Errorf("%d are asked at a time", len(due))
		}
		for _, p := range due {
			asked[p.id]++
		}
	}
	for id := range s.peers {
		want := 1
		if id == 2 || id == 3 || id == 101 {
			want = seldom
		}
		if asked[id] != want {
			t.Errorf("chunkserver %d is asked %d times in %d periods, want %d", id, asked[id], seldom, want)
		}
	}
}

// Writes that are in flight when all connections between the members break
// are completed on the next ones.
func TestWritesOutliveConnections(t *testing.T) {
	virtual(t, func(t *testing.T) {
		cell := newCell(t, 3)
		cell.configure(cell.config(0, 1, 1))
		client := cell.client(1)
		client.mustWrite(0, 1, 0, 1)
		const rounds, writes = 5, 40
		for round := range rounds {
			results := make(chan error, writes)
			for i := range uint32(writes) {
				s := wire.Submit{Epoch: 1, Op: write(i*chunk.BlockSize, byte(round)+byte(i))}
				client.conn.Start(wire.KindSubmit, s.AppendHead(nil), s.Op.Data, func(_ []byte, err error) { results <- err })
				if i == writes/2 {
					for _, h := range cell.hosts {
						h.cut()
					}
				}
			}
			for range writes {
				select {
				case err := <-results:
					if err != nil {
						t.Fatalf("round %d: %v", round, err)
					}
				case <-time.After(20 * time.Second):
					t.Fatalf("round %d: a write is not completed", round)
				}
			}
		}
		for i := range uint32(writes) {
			client.mustRead(0, 1, i*chunk.BlockSize, byte(rounds-1)+byte(i))
		}
		same(t, cell.hosts[0], cell.hosts[1])
		same(t, cell.hosts[0], cell.hosts[2])
	})
}

// More than fits into the store's queue at once neither fails nor locks up.
func TestBackPressure(t *testing.T) {
	virtual(t, func(t *testing.T) {
		cell := newCell(t, 3)
		cell.configure(cell.config(0, 1, 1))
		client := cell.client(1)
		client.mustWrite(0, 1, 0, 1)
		const writes = 24
		op := write(0, 5)
		op.Len = 512 << 10 // two fill the queue
		op.Data = bytes.Repeat([]byte{5}, int(op.Len))
		op.Sums = chunk.Checksums(nil, op.Data)
		results := make(chan error, writes)
		for range writes {
			s := wire.Submit{Epoch: 1, Op: op}
			client.conn.Start(wire.KindSubmit, s.AppendHead(nil), op.Data, func(_ []byte, err error) { results <- err })
		}
		for range writes {
			select {
			case err := <-results:
				if err != nil {
					t.Fatal(err)
				}
			case <-time.After(30 * time.Second):
				t.Fatal("a write is not completed")
			}
		}
	})
}

// The leader fences a writer over its own session. No other caller can, nor does the
// leader write.
func TestFence(t *testing.T) {
	virtual(t, func(t *testing.T) {
		cell := newCell(t, 3)
		cell.configure(cell.config(0, 1, 1))
		writer := cell.client(1)
		writer.mustWrite(0, 1, 0, 1)
		coordinator := &client{t, cell.session(1).conn}
		fence := chunk.Op{Kind: chunk.OpFence, Ref: chunk.Ref{Volume: volume}, Token: chunk.Token{Attachment: 2, Seq: 1}}
		if err := writer.submit(0, 1, fence); !errors.Is(err, chunk.ErrInvalid) {
			t.Fatalf("a gateway's fence: %v", err)
		}
		if err := coordinator.submit(0, 1, write(0, 3)); !errors.Is(err, chunk.ErrInvalid) {
			t.Fatalf("a leader's write: %v", err)
		}
		if err := coordinator.submit(0, 1, fence); err != nil {
			t.Fatal(err)
		}
		if err := writer.submit(0, 1, write(0, 2)); !errors.Is(err, chunk.ErrFenced) {
			t.Fatalf("write after the fence: %v", err)
		}
		writer.mustRead(0, 1, 0, 1)
	})
}

func TestExtentsAndChunks(t *testing.T) {
	virtual(t, func(t *testing.T) {
		cell := newCell(t, 1)
		cell.configure(cell.config(0, 1, 1))
		client := cell.client(1)
		client.mustWrite(0, 1, 2*chunk.BlockSize, 1)
		r := wire.Read{Epoch: 1, Len: chunk.Size, View: []byte(head().Key())}
		reply, err := client.call(wire.KindExtents, r.Append(nil), nil)
		if err != nil {
			t.Fatal(err)
		}
		got, err := wire.ParseExtents(reply, chunk.Size)
		want := []wire.Extent{{Len: 2 * chunk.BlockSize}, {Len: chunk.BlockSize, Data: true}, {Len: chunk.Size - 3*chunk.BlockSize}}
		if err != nil || !slices.Equal(got, want) {
			t.Fatalf("extents %v, %v, want %v", got, err, want)
		}
		ask := wire.Diff{Pool: 1, Until: 9, Epochs: map[chunk.CopysetID]chunk.Epoch{0: 1}, View: head()}
		if reply, err = client.call(wire.KindDiff, ask.Append(nil), nil); err != nil {
			t.Fatal(err)
		}
		d, err := chunk.ParseDiff(reply)
		if has := maps.Collect(d.Chunks()); err != nil || d.Next != 9 || len(has) != 1 || has[0] != (chunk.BlockSet{4}) {
			t.Fatalf("diff %+v, %v", d, err)
		}
		var chunks []uint32
		if err := cell.ask(1, wire.KindChunks, wire.Chunks{Volumes: []chunk.VolumeID{volume}}, &chunks); err != nil {
			t.Fatal(err)
		}
		if !slices.Equal(chunks, []uint32{0}) {
			t.Fatalf("chunks %v", chunks)
		}
	})
}

func TestRefusals(t *testing.T) {
	virtual(t, func(t *testing.T) {
		cell := newCell(t, 2)
		cell.configure(cell.config(0, 1, 1))
		client := cell.client(1)
		client.mustWrite(0, 1, 0, 1)
		view := head().Key()
		diff := func(copyset chunk.CopysetID, epoch chunk.Epoch, token uint64) []byte {
			d := wire.Diff{Pool: 1, Epochs: map[chunk.CopysetID]chunk.Epoch{copyset: epoch}, Token: chunk.Token{Attachment: token}, View: head()}
			return d.Append(nil)
		}
		for name, c := range map[string]struct {
			kind wire.Kind
			body []byte
			want error
		}{
			"copyset unknown":       {wire.KindRead, (&wire.Read{Copyset: 8, Epoch: 1, Len: chunk.BlockSize, View: []byte(view)}).Append(nil), chunk.ErrNotReady},
			"epoch to come":         {wire.KindRead, (&wire.Read{Epoch: 2, Len: chunk.BlockSize, View: []byte(view)}).Append(nil), chunk.ErrNotReady},
			"epoch of the past":     {wire.KindExtents, (&wire.Read{Len: chunk.BlockSize, View: []byte(view)}).Append(nil), chunk.ErrStaleEpoch},
			"read too long":         {wire.KindRead, (&wire.Read{Epoch: 1, Len: chunk.MaxOp + chunk.BlockSize, View: []byte(view)}).Append(nil), chunk.ErrInvalid},
			"view cut short":        {wire.KindRead, (&wire.Read{Epoch: 1, Len: chunk.BlockSize, View: []byte(view[1:])}).Append(nil), chunk.ErrInvalid},
			"bytes behind the view": {wire.KindRead, (&wire.Read{Epoch: 1, Len: chunk.BlockSize, View: []byte(view + "x")}).Append(nil), chunk.ErrInvalid},
			"diff, copyset unknown": {wire.KindDiff, diff(8, 1, 0), chunk.ErrNotReady},
			"diff, epoch to come":   {wire.KindDiff, diff(0, 2, 0), chunk.ErrNotReady},
			"diff, epoch of before": {wire.KindDiff, diff(0, 0, 0), chunk.ErrStaleEpoch},
			"diff of nothing":       {wire.KindDiff, nil, chunk.ErrInvalid},
			"nothing submitted":     {wire.KindSubmit, nil, chunk.ErrInvalid},
			"not a client's to ask": {wire.KindSeal, []byte("{}"), chunk.ErrInvalid},
			"not a client's to say": {wire.KindReplica, nil, chunk.ErrInvalid},
		} {
			if _, err := client.call(c.kind, c.body, nil); !errors.Is(err, c.want) {
				t.Errorf("%s: %v, want %v", name, err, c.want)
			}
		}
		for name, c := range map[string]struct {
			hello wire.Hello
			want  error
		}{
			"other cluster": {wire.Hello{Role: wire.RoleGateway, Cluster: "other", Session: "x"}, wire.ErrForeign},
			"unknown peer":  {wire.Hello{Role: wire.RoleChunkserver, Cluster: cell.cluster, Session: "x", Chunkserver: 9}, chunk.ErrNotReady},
			"another's":     {wire.Hello{Role: wire.RoleChunkserver, Cluster: cell.cluster, Session: "x", Chunkserver: 2, Callee: 3}, chunk.ErrNotReady},
		} {
			if _, err := wire.Dial(t.Context(), memnet.Dial, cell.session(1).Address, c.hello, wire.RejectAll{}); !errors.Is(err, c.want) {
				t.Errorf("%s: %v, want %v", name, err, c.want)
			}
		}
	})
}

// One that is full is no excuse for a client that asks the wrong one: it is told
// who the primary is.
func TestFullChunkserverTellsOfTheNextEpoch(t *testing.T) {
	virtual(t, func(t *testing.T) {
		cell := newCell(t, 2)
		cell.reopen(1, func(o *store.Options) { o.ReserveBytes = 1 << 60 })
		cell.configure(cell.config(0, 1, 1))
		client := cell.client(1)
		for deadline := time.Now().Add(20 * time.Second); ; time.Sleep(10 * time.Millisecond) {
			err := client.submit(0, 1, write(0, 1))
			if errors.Is(err, chunk.ErrNoSpace) {
				break
			}
			if !errors.Is(err, chunk.ErrNotReady) || time.Now().After(deadline) {
				t.Fatalf("write to a full chunkserver: %v", err)
			}
		}
		cell.configure(cell.config(0, 2, 2))
		err := client.submit(0, 1, write(0, 1))
		if next, ok := wire.SuccessorOf(err); !ok || next.Primary != 2 {
			t.Errorf("write under an old epoch: %v", err)
		}
	})
}

// The leader hears of damage that cannot be repaired, also from the next process.
func TestDamageIsTold(t *testing.T) {
	virtual(t, func(t *testing.T) {
		cell := newCell(t, 2)
		cell.configure(cell.config(0, 1, 1))
		cell.client(1).mustWrite(0, 1, 0, 1)
		told := func(suspect bool, left uint64) {
			t.Helper()
			cell.await("a heartbeat that reports corruption", func() bool {
				search := cell.signs[1].Damage.Search
				return search != nil && search.Suspect == suspect && search.Left == left
			})
		}
		told(false, 0)
		for i, h := range cell.hosts {
			cell.reopen(chunk.ChunkserverID(i+1), func(*store.Options) {
				if err := os.WriteFile(dataFile(h.dir), []byte("damage"), 0); err != nil {
					t.Fatal(err)
				}
			})
		}
		cell.configure(cell.config(0, 2, 1))
		client := cell.client(1)
		client.retry(func() error {
			if _, err := client.read(0, 2, 0, chunk.BlockSize); !errors.Is(err, chunk.ErrDamaged) {
				return fmt.Errorf("read of a damaged block: %w", err)
			}
			return nil
		})
		told(true, 1)
		if stats, err := cell.hosts[0].server.Stats(); err != nil || !stats.Damage.Search.Recent {
			t.Errorf("the corruption is not reported as recent: %+v, %v", stats.Damage.Search, err)
		}
		cell.reopen(1, func(*store.Options) {})
		cell.mu.Lock()
		delete(cell.signs, 1)
		cell.mu.Unlock()
		told(true, 1)
	})
}

// The scrub of a suspect disk starts in store.Open, so it can report a block before New has the store.
func TestFindingBeforeTheStoreIsOpen(t *testing.T) {
	s := &Server{ctx: t.Context(), log: slog.New(slog.DiscardHandler)}
	s.repairFinding(store.Finding{Ref: chunk.Ref{Volume: volume}})
	if n := s.failures.Load(); n != 0 {
		t.Errorf("%d failed repairs, although none was possible yet", n)
	}
}

// A peer that says what can't be understood is cut off: nothing behind it is
// taken in.
func TestGarbageEndsThePeersConnection(t *testing.T) {
	virtual(t, func(t *testing.T) {
		cell := newCell(t, 2)
		cell.configure(cell.config(0, 1, 1))
		hello := wire.Hello{Role: wire.RoleChunkserver, Cluster: cell.cluster, Session: "x", Chunkserver: 2}
		conn, err := wire.Dial(t.Context(), memnet.Dial, cell.session(1).Address, hello, wire.RejectAll{})
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		conn.Tell(wire.KindReplica, []byte("garbage"), nil)
		select {
		case <-conn.Done():
		case <-time.After(20 * time.Second):
			t.Fatal("the connection lives on")
		}
	})
}

// A chunkserver finds the leader through a server that only names it, comes
// back to it when the session breaks, and sends heartbeats.
func TestSession(t *testing.T) {
	virtual(t, func(t *testing.T) {
		l := newLeader(t)
		follower := serve(t, func(*wire.Conn, wire.Hello) (wire.Handler, error) { return nil, wire.NotLeader(l.address) })
		h := newHost(t, follower)
		first := l.process(1, 0)
		beat := func(conn *wire.Conn) {
			l.await("heartbeat", func() bool {
				return l.sessions[1].conn != conn && l.beats[1] > 0
			})
		}
		beat(nil)
		h.cut()
		beat(first.conn)
		if again := l.session(1); again.Incarnation != first.Incarnation {
			t.Fatalf("incarnation was %x, is %x", first.Incarnation, again.Incarnation)
		}
	})
}

// A leader that is paused is left before the next one takes the chunkserver for
// failed, which it does after two seconds.
func TestSilentLeaderIsLeftSoon(t *testing.T) {
	virtual(t, func(t *testing.T) {
		l := newLeader(t)
		const tries = 10 // of which one is enough, as this machine may be paused, too
		beats := make(chan time.Time, tries)
		silenced := handlerFunc(func(r *wire.Request) {
			if r.Kind != wire.KindHeartbeat {
				l.Handle(r)
				return
			}
			select {
			case beats <- time.Now():
			default:
			}
		})
		newHost(t, serve(t, func(*wire.Conn, wire.Hello) (wire.Handler, error) { return silenced, nil }))
		last := <-beats
		for range tries {
			next := <-beats // to another leader: each is asked once
			if next.Sub(last) < 2*time.Second {
				return
			}
			last = next
		}
		t.Errorf("%d paused leaders were each left too late", tries)
	})
}

// handlerFunc is a wire.Handler that is a function.
type handlerFunc func(*wire.Request)

func (h handlerFunc) Handle(r *wire.Request) { h(r) }

func (handlerFunc) Closed(*wire.Conn, error) {}

// A chunkserver that the cluster knows by another number than before has to
// start over.
func TestNewNumberEndsRun(t *testing.T) {
	virtual(t, func(t *testing.T) {
		l := newLeader(t)
		h := newHost(t, l.address)
		first := l.process(1, 0)
		l.await("heartbeat", func() bool { return l.beats[1] > 0 }) // it knows its number
		l.mu.Lock()
		l.chunkservers[first.Store] = 2
		l.mu.Unlock()
		h.cut()
		if err := <-h.ended; err == nil || !strings.Contains(err.Error(), "assigned chunkserver ID 2, but this process had ID 1") {
			t.Errorf("run: %v", err)
		}
		if err := h.server.Close(); err != nil {
			t.Error(err)
		}
		h.start()
		if second := l.process(2, 0); second.Store != first.Store {
			t.Errorf("store %s registers, not %s", second.Store, first.Store)
		}
	})
}

// A configuration that uses the new ID overtakes the reply that assigns it.
func TestNewIDDoesNotDropReplicas(t *testing.T) {
	virtual(t, func(t *testing.T) {
		cell := newCell(t, 1)
		cell.configure(cell.config(0, 1, 1))
		cell.client(1).mustWrite(0, 1, 0, 1)
		h, first := cell.hosts[0], cell.process(1, 0)
		cell.mu.Lock()
		cell.chunkservers[first.Store] = 2
		cell.early = func(conn *wire.Conn) {
			cell.early = nil
			ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
			defer cancel()
			config := chunk.Copyset{Epoch: 2, Primary: 2, Members: []chunk.Member{{Chunkserver: 2, Incarnation: first.Incarnation, State: chunk.InSync}}}
			wire.Ask(ctx, conn, wire.KindConfigure, wire.Configure{Copysets: []chunk.Copyset{config}}, nil)
		}
		cell.mu.Unlock()
		h.cut()
		<-h.ended
		if err := h.server.Close(); err != nil {
			t.Error(err)
		}
		h.start()
		if second := cell.process(2, first.Incarnation); second.Past.Copies != 1 {
			t.Errorf("the store has %d replicas", second.Past.Copies)
		}
	})
}

// A store that fails ends the run with its error.
func TestFailingStoreEndsRun(t *testing.T) {
	virtual(t, func(t *testing.T) {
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
		client := cell.client(1)
		client.mustWrite(0, 1, 0, 1)
		disk.broken.Store(true)
		if err := client.submit(0, 1, write(0, 2)); err == nil {
			t.Error("a write that can't be durable is acknowledged")
		}
		select {
		case err := <-ended:
			if !errors.Is(err, chunk.ErrStopped) || !errors.Is(err, errBroken) {
				t.Errorf("run: %v", err)
			}
		case <-time.After(20 * time.Second):
			t.Fatal("run goes on")
		}
	})
}

var errBroken = errors.New("disk is broken")

// failing is a disk on which nothing gets durable once it is broken, or while it is
// stalled.
type failing struct {
	vfs.FS
	broken  atomic.Bool
	stalled sync.RWMutex // held for writing while it is
}

func (f *failing) Open(name string) (vfs.File, error) {
	file, err := f.FS.Open(name)
	return &failingFile{file, f}, err
}

func (f *failing) Create(name string) (vfs.File, error) {
	file, err := f.FS.Create(name)
	return &failingFile{file, f}, err
}

func (f *failing) OpenLog(name string) (vfs.Log, error) {
	log, err := f.FS.OpenLog(name)
	return &failingLog{log, f}, err
}

type failingLog struct {
	vfs.Log
	disk *failing
}

func (f *failingLog) Begin(off int64, p []byte) error {
	if f.disk.broken.Load() {
		return errBroken
	}
	return f.Log.Begin(off, p)
}

func (f *failingLog) Await() (ended bool, err error) {
	ended, err = f.Log.Await()
	f.disk.stalled.RLock()
	defer f.disk.stalled.RUnlock()
	if f.disk.broken.Load() {
		return false, errBroken
	}
	return ended, err
}

type failingFile struct {
	vfs.File
	disk *failing
}

func (f *failingFile) Sync() error {
	if f.disk.broken.Load() {
		return errBroken
	}
	return f.File.Sync()
}
