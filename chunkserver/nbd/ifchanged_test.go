package nbd

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"io"
	"net"
	"slices"
	"testing"

	"github.com/klauspost/compress/s2"
)

// replyChunk returns a chunk of the reply to a Remote's first request.
func replyChunk(flags, kind uint16, payload []byte) []byte {
	first := request{cookie: 1}
	return append(first.appendChunk(nil, flags, kind, len(payload)), payload...)
}

// answeredWith returns a Remote whose server answers a request of the given size with reply, and then hangs up.
func answeredWith(t *testing.T, size int, reply []byte) *Remote {
	ours, theirs := net.Pipe()
	go func() {
		io.ReadFull(theirs, make([]byte, size))
		theirs.Write(reply)
		theirs.Close()
	}()

	r := newRemote(&application{conn: ours, in: newReader(ours), size: fuzzSize, conditional: true})
	t.Cleanup(func() { r.Close(false) })
	return r
}

const conditionalSize = requestSize + sha256.Size

func zerosBlock(n int) []byte { return s2.EncodeSnappy(nil, make([]byte, n)) }

func invalidConditionalReplies() map[string][]byte {
	block := zerosBlock(fuzzSize)
	compressed := func(block []byte) []byte { return replyChunk(chunkDone, chunkCompressed, block) }
	return map[string][]byte{
		"no content":          replyChunk(chunkDone, chunkNone, nil),
		"same with a payload": replyChunk(chunkDone, chunkSame, []byte{0}),
		"same and a block":    slices.Concat(replyChunk(0, chunkSame, nil), compressed(block)),
		"data and a block":    slices.Concat(replyChunk(0, chunkOffsetData, make([]byte, 9)), compressed(block)),
		"an empty block":      compressed(nil),
		"a truncated block":   compressed(block[:len(block)-1]),
		"a long block":        compressed(make([]byte, fuzzSize+1)),
		"too few bytes":       compressed(zerosBlock(fuzzSize - 1)),
		"too many bytes":      compressed(zerosBlock(fuzzSize + 1)),
		"a gigabyte":          compressed(binary.AppendUvarint(nil, 1<<30)),
		"half a chunk":        compressed(block)[:22],
	}
}

func TestInvalidConditionalReplies(t *testing.T) {
	t.Parallel()
	for name, reply := range invalidConditionalReplies() {
		r := answeredWith(t, conditionalSize, reply)
		if _, _, err := r.ReadIfChanged(t.Context(), 0, fuzzSize, &[sha256.Size]byte{1}); err == nil {
			t.Errorf("the client accepts %s", name)
		}
	}

	same := replyChunk(chunkDone, chunkSame, nil)
	if _, _, err := answeredWith(t, conditionalSize, same).ReadIfChanged(t.Context(), 0, fuzzSize, nil); err == nil {
		t.Error("a client without a copy accepts chunkSame")
	}
	for _, reply := range [][]byte{same, replyChunk(chunkDone, chunkCompressed, zerosBlock(fuzzSize))} {
		if _, err := answeredWith(t, requestSize, reply).Read(t.Context(), 0, fuzzSize); err == nil {
			t.Errorf("a plain read accepts %x", reply)
		}
	}
}

// FuzzConditionalReply answers a conditional read with arbitrary bytes.
func FuzzConditionalReply(f *testing.F) {
	f.Add(replyChunk(chunkDone, chunkSame, nil))
	f.Add(replyChunk(chunkDone, chunkCompressed, zerosBlock(fuzzSize)))
	for _, reply := range invalidConditionalReplies() {
		f.Add(reply)
	}

	f.Fuzz(func(t *testing.T, reply []byte) {
		r := answeredWith(t, conditionalSize, reply)
		data, same, err := r.ReadIfChanged(t.Context(), 0, fuzzSize, &[sha256.Size]byte{1})
		want := fuzzSize
		if same || err != nil {
			want = 0
		}
		if len(data) != want {
			t.Errorf("got %d bytes, same=%t, %v", len(data), same, err)
		}
	})
}

// A tripCounter dials a Unix socket once, and counts the reads that follow a write.
type tripCounter struct {
	net.Conn
	socket string
	wrote  bool
	trips  int
}

func (c *tripCounter) Dial(context.Context) (_ net.Conn, err error) {
	c.Conn, err = net.Dial("unix", c.socket)
	return c, err
}

func (c *tripCounter) Write(p []byte) (int, error) {
	c.wrote = true
	return c.Conn.Write(p)
}

func (c *tripCounter) Read(p []byte) (int, error) {
	if c.wrote {
		c.trips++
	}
	c.wrote = false
	return c.Conn.Read(p)
}

func TestDialerNegotiatesInOneRoundTrip(t *testing.T) {
	t.Parallel()
	server := serveConditionally(t, newMemory(unit), nil)
	counter := &tripCounter{socket: server.Address}
	server.Dialer = counter

	r, err := server.Open(t.Context(), "disk")
	if err != nil {
		t.Fatal(err)
	}
	r.Close(false)
	if counter.trips != 1 || !r.conditional || r.allocation == nil {
		t.Errorf("%d round trips; conditional reads: %t; base:allocation: %t", counter.trips, r.conditional, r.allocation != nil)
	}
}
