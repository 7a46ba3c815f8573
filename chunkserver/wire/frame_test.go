package wire

import (
	"bytes"
	"errors"
	"io"
	"runtime"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

func frame(h header, payload string) []byte {
	h.length = uint32(len(payload))
	return append(h.append(nil), payload...)
}

func TestFrameRoundTrip(t *testing.T) {
	t.Parallel()
	want := header{kind: KindRead, flags: flagReply, code: codeFenced, id: 1<<63 + 5}
	b := append(frame(want, "hello"), frame(header{kind: KindRenew}, "")...)
	r := newReader(bytes.NewReader(b))
	got, payload, err := r.readFrame()
	want.length = 5
	if err != nil || got != want || string(payload) != "hello" {
		t.Errorf("got %+v, %q, %v", got, payload, err)
	}
	if got, payload, err = r.readFrame(); err != nil || got != (header{kind: KindRenew}) || payload != nil {
		t.Errorf("got %+v, %q, %v", got, payload, err)
	}
	if _, _, err = r.readFrame(); err != io.EOF {
		t.Errorf("at the end: %v", err)
	}
}

// The data at the end of a large frame lies in whole blocks of memory.
func TestLargeDataLiesInBlocks(t *testing.T) {
	t.Parallel()
	s := strings.Repeat("head", 11) + strings.Repeat("data", 4*chunk.BlockSize)
	_, payload, err := newReader(strings.NewReader(string(frame(header{kind: KindReplica}, s)))).readFrame()
	if err != nil || string(payload) != s || !vfs.IsWhole(payload[44:]) {
		t.Errorf("%d bytes at %p, %v", len(payload), payload, err)
	}
}

func TestFrameCutShort(t *testing.T) {
	t.Parallel()
	whole := frame(header{kind: KindRead}, "hello")
	for n := 1; n < len(whole); n++ {
		_, _, err := newReader(bytes.NewReader(whole[:n])).readFrame()
		if !errors.Is(err, io.ErrUnexpectedEOF) && !errors.Is(err, io.EOF) || err == io.EOF {
			t.Errorf("after %d bytes: %v", n, err)
		}
	}
}

// A frame that announces too much is refused before memory is taken for it.
func TestFrameTooLong(t *testing.T) {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	for range 100 {
		h := header{length: maxPayload + 1, kind: KindRead}
		_, _, err := newReader(bytes.NewReader(h.append(nil))).readFrame()
		if err == nil || !strings.Contains(err.Error(), "more than the limit") {
			t.Fatal(err)
		}
	}
	runtime.ReadMemStats(&after)
	if took := after.TotalAlloc - before.TotalAlloc; took > 100*(64<<10+16<<10) {
		t.Errorf("%d bytes were taken for refused frames", took)
	}
}

func FuzzFrame(f *testing.F) {
	f.Add(frame(header{kind: KindRead, id: 7}, "hello"))
	f.Add(append(frame(header{kind: KindHello}, "{}"), 1, 2, 3))
	f.Add(header{length: maxPayload + 1}.append(nil))
	f.Fuzz(func(t *testing.T, b []byte) {
		r := newReader(bytes.NewReader(b))
		var again []byte
		for {
			h, payload, err := r.readFrame()
			if err != nil {
				break
			}
			if len(payload) != int(h.length) || h.length > maxPayload {
				t.Fatalf("%d bytes for %+v", len(payload), h)
			}
			again = append(h.append(again), payload...)
		}
		if !bytes.HasPrefix(b, again) {
			t.Fatalf("%x became %x", b, again)
		}
	})
}
