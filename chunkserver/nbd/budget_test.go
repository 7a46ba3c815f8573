package nbd

import (
	"bytes"
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
)

// memoryFor returns a Memory with the given connection limit and shared bytes.
func memoryFor(connections, shared int64) *Memory {
	return &Memory{seats: connections, shared: shared}
}

// random returns n deterministic pseudorandom bytes.
func random(n int) []byte {
	p := make([]byte, n)
	rand.NewChaCha8([32]byte{}).Read(p)
	return p
}

// A connection beyond the memory limit is rejected, and that is logged.
func TestFull(t *testing.T) {
	t.Parallel()
	exports := newShelf(t, map[string]*memory{"disk": newMemory(4096)})
	log, lines := logTo(t)
	address, _ := serve(t, &Server{Exports: exports, Log: log, Memory: memoryFor(1, 0)})
	first := open(t, address, "disk", false)
	second := dial(t, address, modern)
	second.want(optGo, goData("disk"), repErrPolicy)
	if !strings.Contains(lines(), "allows 1 connections") {
		t.Errorf("the log says:\n%s", lines())
	}
	first.conn.Close()
	polltest.Await(t, "there is room again", func() bool {
		second.option(optGo, goData("disk"))
		return second.optionReplies(optGo)[0].kind != repErrPolicy
	})
}

// A request that does not fit in memory is transferred in parts.
func TestPartsMakeTheWhole(t *testing.T) {
	t.Parallel()
	bothReplies(t, func(t *testing.T, structured bool) {
		disk := newMemory(1 << 20)
		var broken atomic.Int64 // from where on nothing works
		broken.Store(disk.info.Size)
		var flushes atomic.Int64
		disk.on = func(_ context.Context, op string, off, n int64) error {
			if op == "flush" {
				flushes.Add(1)
			}
			if n > seat {
				t.Errorf("%d bytes at once", n)
			}
			if off+n > broken.Load() {
				return errors.New("on fire")
			}
			return nil
		}
		address, _ := serve(t, &Server{Exports: newShelf(t, map[string]*memory{"disk": disk}), Memory: memoryFor(1, 0)})
		c := open(t, address, "disk", structured)
		const off = 777
		data := random(5*seat + 1)
		if a := c.call(flagFUA, cmdWrite, off, 0, data); a.errno != 0 || flushes.Load() != 1 {
			t.Errorf("write: errno %d, %d flushes", a.errno, flushes.Load())
		}
		if a := c.call(0, cmdRead, off, uint32(len(data)), nil); a.errno != 0 || !bytes.Equal(a.data, data) {
			t.Errorf("read: errno %d, or wrong data", a.errno)
		}

		broken.Store(2 * seat)
		if a := c.call(0, cmdWrite, off, 0, data); a.errno != errnoIO {
			t.Errorf("a write of which a part fails: errno %d", a.errno)
		}
		if a := c.call(0, cmdRead, 2*seat, uint32(len(data)), nil); a.errno != errnoIO {
			t.Errorf("a read of which the first part fails: errno %d", a.errno)
		}
		c.write(requestHeader(0, cmdRead, 1, off, uint32(len(data))))
		if got, err := io.ReadAll(c.in); err != nil || len(got) < seat || len(got) > 2*seat {
			t.Errorf("a read of which the second part fails: %d bytes and %v, want the first and the end", len(got), err)
		}
	})
}

// Connections that request much and read no replies hold a bounded share of the memory. Others
// make progress, and so do they once they read.
func TestHoardersDoNotStarveOthers(t *testing.T) {
	t.Parallel()
	const hoarders, shared, length, asked = 10, 4 << 20, 512 << 10, 8
	disk := newMemory(length)
	data := random(length)
	copy(disk.data, data)
	common := memoryFor(hoarders+1, shared)
	address, _ := serve(t, &Server{Exports: newShelf(t, map[string]*memory{"disk": disk}), Memory: common})
	var all []*client
	for range hoarders {
		c := open(t, address, "disk", false)
		for cookie := range uint64(asked) {
			c.write(requestHeader(0, cmdRead, cookie, 0, length))
		}
		c.uint32() // it is being served
		all = append(all, c)
	}
	other := open(t, address, "disk", true)
	for range 3 {
		if a := other.call(0, cmdWrite, 0, 0, data); a.errno != 0 {
			t.Errorf("write: errno %d", a.errno)
		}
		if a := other.call(0, cmdRead, 0, length, nil); a.errno != 0 || !bytes.Equal(a.data, data) {
			t.Errorf("read: errno %d, or wrong data", a.errno)
		}
	}
	if lent := common.lent.Load(); lent <= 0 || lent > shared {
		t.Errorf("%d bytes are lent of %d", lent, shared)
	}
	for _, c := range all {
		c.read(12) // of the reply that has begun
		for cookie := range asked {
			if cookie > 0 {
				c.read(16)
			}
			if !bytes.Equal(c.read(length), data) {
				t.Fatal("a hoarder reads something else")
			}
		}
		c.conn.Close()
	}
	other.conn.Close()
	polltest.Await(t, "all memory is given back", func() bool { return common.lent.Load() == 0 && common.taken.Load() == 0 })
}

type fullDevice struct{}

func (fullDevice) ShortOfSpace() bool { return true }

// Writes that are likely to wait for space borrow little of the memory that other connections need.
func TestDeviceShortOfSpaceBorrowsLittle(t *testing.T) {
	t.Parallel()
	b, err := NewMemory(defaultMemory).join(defaultMaxInFlight)
	if err != nil {
		t.Fatal(err)
	}
	b.device = fullDevice{}
	if got := b.acquire(16 << 20); got != scarceLoan {
		t.Errorf("a request got %d bytes, want %d", got, scarceLoan)
	}
}

// Not parallel, because scarcity is global to the process.
func TestScarceMemoryLimitsRequests(t *testing.T) {
	b, err := NewMemory(defaultMemory).join(defaultMaxInFlight)
	if err != nil {
		t.Fatal(err)
	}
	const request = 16 << 20
	for _, tt := range []struct {
		scarce bool
		want   int64
	}{{true, scarceLoan}, {false, request}} {
		buffer.SetScarce(tt.scarce)
		got := b.acquire(request)
		b.release(got)
		if got != tt.want {
			t.Errorf("scarce=%v: got %d bytes, want %d", tt.scarce, got, tt.want)
		}
	}
}
