package wire

import (
	"bytes"
	"encoding/binary"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/replica"
	"github.com/localsnap/localsnap/chunkserver/turn"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
)

// Frames of any size, with and without data, arrive whole and in the order in
// which each sender sent them, however many gather in one write.
func TestOutboxKeepsFramesWholeAndInOrder(t *testing.T) {
	t.Parallel()
	const senders, frames = 4, 300
	near, far := net.Pipe()
	c := newConn(near, newReader(near))
	c.start(silent())
	defer far.Close()
	defer c.Close()
	var wg sync.WaitGroup
	for s := range senders {
		rng := testseed.Rand(t, uint64(s))
		wg.Go(func() {
			for i := range frames {
				n := rng.IntN(2000)
				if rng.IntN(50) == 0 {
					n = rng.IntN(writeSize)
				}
				payload := binary.LittleEndian.AppendUint32([]byte{byte(s)}, uint32(i))
				payload = append(payload, bytes.Repeat([]byte{byte(i)}, n)...)
				cut := rng.IntN(len(payload) + 1)
				c.Tell(Kind(s+1), payload[:cut], payload[cut:])
			}
		})
	}
	in := newReader(far)
	var next [senders]int
	for range senders * frames {
		h, payload, err := in.readFrame()
		if err != nil {
			t.Fatal(err)
		}
		s, i := int(payload[0]), int(binary.LittleEndian.Uint32(payload[1:]))
		if int(h.kind) != s+1 || i != next[s] {
			t.Fatalf("frame %d of sender %d where %d was due", i, s, next[s])
		}
		if rest := payload[5:]; bytes.Count(rest, []byte{byte(i)}) != len(rest) {
			t.Fatalf("frame %d of sender %d is damaged", i, s)
		}
		next[s]++
	}
	wg.Wait()
	c.out.await(senders * frames)
	c.out.mu.Lock()
	defer c.out.mu.Unlock()
	if c.out.size != 0 || c.out.next != nil {
		t.Errorf("%d bytes are accounted for when all are written", c.out.size)
	}
}

// lent is memory that is cleared when it is unpinned.
type lent struct {
	data []byte
	pins atomic.Int32
}

func (l *lent) Pin() { l.pins.Add(1) }

func (l *lent) Unpin() {
	if l.pins.Add(-1) == 0 {
		clear(l.data)
	}
}

// What a slow peer is sent stays as it was after its other users release it, and no longer than that.
func TestMessagesKeepTheirData(t *testing.T) {
	t.Parallel()
	g := new(gated)
	c, far := gatedConn(t, g)
	l := &lent{data: bytes.Repeat([]byte("data"), chunk.BlockSize)}
	l.Pin()
	op := chunk.Op{
		Kind: chunk.OpWrite, Ref: chunk.Ref{Volume: 1}, Token: chunk.Token{Seq: 1}, Len: uint32(len(l.data)),
		Data: l.data, Sums: chunk.Checksums(nil, l.data), Memory: l,
	}
	c.TellLater(&replica.Message{Kind: replica.Append, Entry: chunk.Entry{LSN: 1, Op: op}})
	turn.End()
	l.Unpin()
	close(g.open)
	_, payload, err := newReader(far).readFrame()
	if err == nil {
		_, err = parseMessage(payload)
	}
	if err != nil {
		t.Error(err)
	}
	c.out.await(1)
	if n := l.pins.Load(); n != 0 {
		t.Errorf("the data is pinned %d times when it is sent", n)
	}
}

// The outbox has no writer goroutine here, so only the caller can have written.
func TestCallerEncryptsOnlySmallBatches(t *testing.T) {
	t.Parallel()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	id := issuer(t)(RoleChunkserver)
	var receiver sync.WaitGroup
	defer receiver.Wait()
	defer ln.Close()
	receiver.Go(func() {
		if far, err := id.Listen(ln, RoleChunkserver).Accept(); err == nil {
			io.Copy(io.Discard, far)
			far.Close()
		}
	})

	nc, err := id.Dialer(RoleChunkserver)(t.Context(), ln.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer nc.Close()
	var o outbox
	o.init(nc)
	o.start()

	small := o.enqueue(header{}, nil, part{data: make([]byte, chunk.BlockSize)})
	o.send()
	if o.written != small {
		t.Fatal("the caller has not written a small batch")
	}

	o.enqueue(header{}, nil, part{data: make([]byte, handOffBytes)})
	o.send()
	if unwritten := len(bytes.Join(o.rest, nil)); !o.left || unwritten != headerLen+handOffBytes {
		t.Errorf("the caller has left only %d bytes of a large batch", unwritten)
	}
}
