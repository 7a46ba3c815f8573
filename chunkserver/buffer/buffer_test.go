package buffer

import (
	"bytes"
	"runtime"
	"sync"
	"testing"
	"unsafe"
)

func TestTake(t *testing.T) {
	t.Parallel()
	for _, n := range []int{1, minSize - 1, minSize, minSize + 1, 3 * minSize, 4 << 20, 4<<20 + 1} {
		for range 2 {
			b := Take(n)
			if len(b) != n || cap(b) != Size(n) || Size(n) >= 2*max(n, minSize) {
				t.Fatalf("%d bytes: got %d of %d", n, len(b), cap(b))
			}
			Give(b)
		}
	}
}

// A Shared buffer ends on a page boundary, and is not reused until its last Unpin.
func TestShared(t *testing.T) {
	t.Parallel()
	var all []*Shared
	for i, n := range []int{1, minSize - 1, minSize, 2 * minSize, 2*minSize + 1, 40 << 10, 1<<20 + 1100} {
		for range 2 {
			s := Share(n)
			b := s.Bytes
			if end := uintptr(unsafe.Pointer(unsafe.SliceData(b))) + uintptr(n); len(b) != n || end%minSize != 0 {
				t.Errorf("%d bytes: got %d, which end at %x", n, len(b), end)
			}
			if len(s.backing) > 2*max(n, 2*minSize) {
				t.Errorf("%d bytes take %d", n, len(s.backing))
			}
			for j := range b {
				b[j] = byte(i)
			}
			s.Pin()
			s.Unpin()
			all = append(all, s)
		}
	}
	runtime.GC()
	for i, s := range all {
		if !bytes.Equal(s.Bytes, bytes.Repeat([]byte{byte(i / 2)}, len(s.Bytes))) {
			t.Errorf("%d bytes have changed", len(s.Bytes))
		}
		s.Unpin()
	}
}

func TestSharedMemoryIsNotGivenBackTwice(t *testing.T) {
	t.Parallel()
	for name, again := range map[string]func(*Shared){"unpin": (*Shared).Unpin, "pin": (*Shared).Pin} {
		s := &Shared{pool: new(sync.Pool)} // a private pool, so that no other test takes it
		s.pins.Store(1)
		s.Unpin()
		func() {
			defer func() {
				if recover() == nil {
					t.Errorf("%s: not detected", name)
				}
			}()
			again(s)
		}()
	}
}

// A released buffer is poisoned immediately.
func TestSpoil(t *testing.T) {
	Spoil(true)
	defer Spoil(false)
	s, b := Share(5000), Take(5000)
	shared := s.Bytes
	clear(shared)
	clear(b)
	s.Unpin()
	Give(b)
	for _, kept := range [][]byte{shared, b} {
		if bytes.IndexByte(kept, 0) >= 0 {
			t.Error("the buffer is not completely poisoned")
		}
	}
}

func TestWhatWasNotTakenIsNotGiven(t *testing.T) {
	t.Parallel()
	defer func() {
		if recover() == nil {
			t.Error("it is taken")
		}
	}()
	Give(make([]byte, 5000))
}
