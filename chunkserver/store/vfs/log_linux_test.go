package vfs

import (
	"bytes"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// A log performs small and large writes in sequence.
func TestLogWritesInTurn(t *testing.T) {
	d := Dir(t.TempDir())
	file, err := d.Create("log")
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	const size = 1 << 20
	if err := file.WriteAt(make([]byte, size), 0); err != nil {
		t.Fatal(err)
	}
	if err := file.Sync(); err != nil {
		t.Fatal(err)
	}
	log, err := d.OpenLog("log")
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	var want []byte
	for i := 0; len(want) < size; i++ {
		n := min([]int{1, 20, 1, 3}[i%4]*chunk.BlockSize, size-len(want))
		piece := Buffer(int64(n))
		copy(piece, bytes.Repeat([]byte{byte(i + 1)}, n))
		if err := log.Begin(int64(len(want)), piece); err != nil {
			t.Fatal(err)
		}
		if ended, err := log.Await(); !ended || err != nil {
			t.Fatal(ended, err)
		}
		want = append(want, piece...)
	}
	log.Rouse()
	if ended, err := log.Await(); ended || err != nil {
		t.Error("roused:", ended, err)
	}
	got := make([]byte, size)
	if err := file.ReadAt(got, 0); err != nil || !bytes.Equal(got, want) {
		t.Errorf("the file has the wrong content: %v", err)
	}
}
