package nbd

import (
	"context"
	"testing"
)

// slowed is an Exports whose devices admit one request per value received.
type slowed struct {
	*shelf
	words chan int64 // gets the bytes of each request
}

type slowedDevice struct {
	Device
	words chan int64
}

func (s slowed) Open(ctx context.Context, name string) (Device, error) {
	d, err := s.shelf.Open(ctx, name)
	if err != nil || name != "slow" {
		return d, err
	}
	return slowedDevice{d, s.words}, nil
}

func (d slowedDevice) Pace(ctx context.Context, n int64) error {
	select {
	case d.words <- n:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Rate-limited clients delay no other client and hold no buffers.
func TestPacedClientsWaitAlone(t *testing.T) {
	t.Parallel()
	exports := slowed{newShelf(t, map[string]*memory{"slow": newMemory(1 << 20), "fast": newMemory(1 << 20)}), make(chan int64)}
	common := memoryFor(2, 0)
	address, _ := serve(t, &Server{Exports: exports, Memory: common})
	slow, fast := open(t, address, "slow", true), open(t, address, "fast", true)
	slow.write(requestHeader(0, cmdWrite, 1, 0, 1<<20))
	slow.write(random(1 << 20)[:seat]) // as much as there is room for on the way
	for range 100 {
		if a := fast.call(0, cmdWrite, 0, 0, random(4096)); a.errno != 0 {
			t.Fatalf("errno %d", a.errno)
		}
	}
	if n := <-exports.words; n != 1<<20 {
		t.Errorf("Pace was called with %d bytes", n)
	}
	slow.write(random(1 << 20)[seat:])
	if a := slow.answer(noData); a.errno != 0 {
		t.Errorf("errno %d", a.errno)
	}
	// What says nothing of data needs no word, and the end is not waited for.
	if a := slow.call(0, cmdFlush, 0, 0, nil); a.errno != 0 {
		t.Errorf("flush: errno %d", a.errno)
	}
	slow.write(requestHeader(0, cmdRead, 1, 0, 4096))
	slow.conn.Close()
}
