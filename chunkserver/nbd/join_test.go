package nbd

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/integration/testkit/memnet"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
)

// A queued is a request of a test. Offsets and lengths are in KiB.
type queued struct {
	command, flags uint16
	offset, length uint64
}

func writeOf(offset, length uint64) queued { return queued{cmdWrite, 0, offset, length} }

// joinRig is a connection whose server reads nothing beyond the first header until the test has
// queued its requests.
type joinRig struct {
	*client
	device *memory
	admit  chan int64
	want   []byte // the device's content if all writes succeed

	mu    sync.Mutex
	calls []string
}

const (
	joinRigKiB = 1024
	brokenKiB  = 700 // a write that covers this offset fails
)

func newJoinRig(t *testing.T, s *Server) *joinRig {
	r := &joinRig{device: newMemory(joinRigKiB << 10), admit: make(chan int64, 64), want: make([]byte, joinRigKiB<<10)}
	r.device.on = func(_ context.Context, op string, off, n int64) error {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.calls = append(r.calls, fmt.Sprintf("%s %d+%d", op, off>>10, n>>10))
		if op == "write" && off <= brokenKiB<<10 && brokenKiB<<10 < off+n {
			return ErrNoSpace
		}
		return nil
	}
	for range cap(r.admit) {
		r.admit <- 0
	}
	s.Exports = slowed{newShelf(t, map[string]*memory{"slow": r.device}), r.admit}
	address, _ := serve(t, s)
	r.client = open(t, address, "slow", true)
	return r
}

// encode returns requests as they are sent. Their cookies are their indexes.
func (r *joinRig) encode(requests ...queued) (stream []byte) {
	for i, q := range requests {
		stream = append(stream, requestHeader(q.flags, q.command, uint64(i), q.offset<<10, uint32(q.length<<10))...)
		if q.command == cmdWrite {
			data := random(int(q.length<<10) + i)[i:]
			copy(r.want[q.offset<<10:], data)
			stream = append(stream, data...)
		}
	}
	return stream
}

// queue sends a stream that fits in the socket's buffer, and then lets the server read it.
func (r *joinRig) queue(stream []byte) {
	r.write(stream)
	for range cap(r.admit) {
		<-r.admit
	}
}

func (r *joinRig) seen() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return strings.Join(slices.Sorted(slices.Values(r.calls)), ", ")
}

func TestJoin(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		name     string
		requests []queued
		calls    string // sorted
		failing  []uint64
	}{
		{"a single write waits for nothing", []queued{writeOf(0, 64)}, "write 0+64", nil},
		{"adjacent", []queued{writeOf(0, 64), writeOf(64, 32), writeOf(96, 32)}, "write 0+128", nil},
		{"in a larger buffer", []queued{writeOf(0, 32), writeOf(32, 32), writeOf(64, 32)}, "write 0+96", nil},
		{"up to a part boundary", []queued{writeOf(192, 32), writeOf(224, 32), writeOf(256, 32), writeOf(288, 32)}, "write 192+64, write 256+64", nil},
		{"across a part boundary", []queued{writeOf(228, 32), writeOf(260, 32)}, "write 228+64", nil},
		{"a gap", []queued{writeOf(0, 32), writeOf(36, 32), writeOf(68, 32)}, "write 0+32, write 36+64", nil},
		{"descending", []queued{writeOf(32, 32), writeOf(0, 32)}, "write 0+32, write 32+32", nil},
		{"small", []queued{writeOf(0, 32), writeOf(32, 4), writeOf(36, 32)}, "write 0+32, write 32+4, write 36+32", nil},
		{"an adjacent read", []queued{writeOf(0, 32), {cmdRead, 0, 32, 32}}, "read 32+32, write 0+32", nil},
		{"FUA", []queued{writeOf(0, 32), {cmdWrite, flagFUA, 32, 32}}, "flush 0+0, write 0+64", nil},
		{"past the end", []queued{writeOf(joinRigKiB-48, 32), writeOf(joinRigKiB-16, 32)}, "write 976+32", []uint64{1}},
		{"one fails", []queued{writeOf(640, 32), writeOf(672, 32), writeOf(704, 32)}, "write 640+32, write 640+96, write 672+32, write 704+32", []uint64{1}},
	} {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			memory := memoryFor(1, 8<<20)
			r := newJoinRig(t, &Server{Memory: memory, joinTimeout: time.Hour})
			r.queue(r.encode(test.requests...))
			var failed []uint64
			for range test.requests {
				if a := r.answer(noData); a.errno != 0 {
					failed = append(failed, a.cookie)
					q := test.requests[a.cookie]
					clear(r.want[q.offset<<10 : min(q.offset+q.length, joinRigKiB)<<10])
				}
			}
			if got := r.seen(); got != test.calls || !slices.Equal(failed, test.failing) {
				t.Errorf("the device saw %q and requests %v failed, want %q and %v", got, failed, test.calls, test.failing)
			}
			if !bytes.Equal(r.device.content(), r.want) {
				t.Error("the device has other data than was written")
			}
			polltest.Await(t, "the memory is returned", func() bool { return memory.lent.Load() == 0 })
		})
	}
}

func TestJoinKeepsOverlappingWritesApart(t *testing.T) {
	t.Parallel()
	r := newJoinRig(t, &Server{joinTimeout: time.Hour})
	r.queue(r.encode(writeOf(0, 64), writeOf(32, 64)))
	r.answer(noData)
	r.answer(noData)
	if got, want := r.seen(), "write 0+64, write 32+64"; got != want {
		t.Errorf("the device saw %q, want %q", got, want)
	}
}

// The budget holds three writes, but not the buffer of 128 KiB that would join them.
func TestJoinStaysWithinTheBudget(t *testing.T) {
	t.Parallel()
	r := newJoinRig(t, &Server{Memory: memoryFor(1, 8*32<<10), joinTimeout: time.Hour})
	r.queue(r.encode(writeOf(0, 32), writeOf(32, 32), writeOf(64, 32)))
	for range 3 {
		r.answer(noData)
	}
	if got, want := r.seen(), "write 0+32, write 32+32, write 64+32"; got != want || !bytes.Equal(r.device.content(), r.want) {
		t.Errorf("the device saw %q, want %q and their data", got, want)
	}
}

// A full cluster takes seconds to fail a write. The writes of a run must not wait for that one by one.
func TestWritesOfARunFailInParallel(t *testing.T) {
	t.Parallel()
	for name, shared := range map[string]int64{"after the joined write": 8 << 20, "without memory to join": 8 * 32 << 10} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := newJoinRig(t, &Server{Memory: memoryFor(1, shared), joinTimeout: time.Hour})
			var begun atomic.Int32
			full, fail := context.WithCancel(t.Context())
			defer fail()
			r.device.on = func(_ context.Context, _ string, _, n int64) error {
				if n == 32<<10 {
					begun.Add(1)
					<-full.Done()
				}
				return ErrNoSpace
			}
			r.queue(r.encode(writeOf(0, 32), writeOf(32, 32), writeOf(64, 32)))
			polltest.AwaitWithin(t, 20*time.Second, "all writes are in flight", func() bool { return begun.Load() == 3 })
			fail()
			for range 3 {
				if a := r.answer(noData); a.errno == 0 {
					t.Errorf("request %d succeeded", a.cookie)
				}
			}
		})
	}
}

// The second write can get memory only after the first has been executed.
func TestJoinDoesNotWaitForItsOwnMemory(t *testing.T) {
	t.Parallel()
	r := newJoinRig(t, &Server{Memory: memoryFor(1, 0)})
	r.queue(r.encode(writeOf(0, 64), writeOf(64, 64)))
	r.answer(noData)
	r.answer(noData)
	if !bytes.Equal(r.device.content(), r.want) {
		t.Error("the device has other data than was written")
	}
}

// A client that stalls or dies within a request does not hold back the write before it.
func TestJoinWithHalfANeighbor(t *testing.T) {
	t.Parallel()
	const first = requestSize + 32<<10
	for _, sent := range []int{first + 1, first + requestSize + 1} {
		r := newJoinRig(t, &Server{})
		stream := r.encode(writeOf(0, 32), writeOf(32, 32))
		r.queue(stream[:sent])
		if a := r.answer(noData); a.cookie != 0 || a.errno != 0 {
			t.Fatalf("first reply: %+v", a)
		}
		r.write(stream[sent:])
		if a := r.answer(noData); a.cookie != 1 || a.errno != 0 || !bytes.Equal(r.device.content(), r.want) {
			t.Fatalf("second reply: %+v, or the device has other data than was written", a)
		}

		r = newJoinRig(t, &Server{joinTimeout: time.Hour})
		r.queue(stream[:sent])
		r.conn.Close()
		polltest.Await(t, "the complete write is executed", func() bool { return r.seen() == "write 0+32" })
	}
}

// A stream that never ends at a part boundary is still cut into bounded runs.
func TestJoinBoundsARun(t *testing.T) {
	t.Parallel()
	const length, count = 128 << 10, 40
	device := newMemory((count + 1) * length)
	device.on = func(_ context.Context, _ string, _, n int64) error {
		if n > chunk.MaxOp {
			t.Errorf("a write of %d bytes", n)
		}
		return nil
	}
	address, _ := serve(t, &Server{Exports: newShelf(t, map[string]*memory{"disk": device}), joinTimeout: time.Hour})
	c := open(t, address, "disk", true)
	data := random(count * length)
	var stream []byte
	for i := range uint64(count) {
		stream = append(stream, requestHeader(0, cmdWrite, i, 512+i*length, length)...)
		stream = append(stream, data[i*length:][:length]...)
	}
	c.write(stream)
	for range count {
		c.answer(noData)
	}
	if !bytes.Equal(device.content()[512:][:len(data)], data) {
		t.Error("the device has other data than was written")
	}
}

// Only a write that continues a run waits for its neighbor, and only for a share of the device's latency.
func TestStreamWaitsForNeighbor(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const latency = 20 * time.Millisecond
		r := &joinRig{device: newMemory(joinRigKiB << 10), want: make([]byte, joinRigKiB<<10)}
		var writes atomic.Int32
		r.device.on = func(context.Context, string, int64, int64) error {
			writes.Add(1)
			time.Sleep(latency)
			return nil
		}
		s, l := &Server{Exports: newShelf(t, map[string]*memory{"disk": r.device})}, memnet.Listen()
		var serving sync.WaitGroup
		serving.Go(func() { _ = s.Serve(t.Context(), l) })
		t.Cleanup(serving.Wait)
		conn, err := memnet.Dial(t.Context(), l.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		r.client = greetOn(t, conn, modern)
		r.client.want(optGo, goData("disk"), repInfo, repInfo, repAck)
		r.write(r.encode(writeOf(192, 32), writeOf(224, 32)))
		r.answer(noData)
		r.answer(noData)

		for _, step := range []struct {
			name     string
			requests []queued // sent 3 ms apart
			wait     time.Duration
		}{
			{"a late neighbor", []queued{writeOf(256, 128), writeOf(384, 128)}, 3 * time.Millisecond},
			{"the end of the stream", []queued{writeOf(512, 128)}, latency / streamWaitShare},
			{"the rest of its part", []queued{writeOf(640, 128)}, 0},
			{"one write at a time", []queued{writeOf(768, 128)}, 0},
		} {
			began := time.Now()
			writes.Store(0)
			for _, q := range step.requests {
				r.write(r.encode(q))
				time.Sleep(3 * time.Millisecond)
			}
			for range step.requests {
				r.answer(noData)
			}
			if wait := time.Since(began) - latency; wait != step.wait || writes.Load() != 1 {
				t.Errorf("%s: %d writes after %v, want one after %v", step.name, writes.Load(), wait, step.wait)
			}
		}
		if !bytes.Equal(r.device.content(), r.want) {
			t.Error("the device has other data than was written")
		}
	})
}
