package vfs

import (
	"bytes"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// WriteBatch replaces cached content, and returns exactly the writes that fail.
func TestWriteBatch(t *testing.T) {
	t.Parallel()
	t.Run("large", func(t *testing.T) { testWriteBatch(t, 2*batchDepth+5, batchDepth+3) })
	t.Run("small", func(t *testing.T) { testWriteBatch(t, 9, 8) })
}

func testWriteBatch(t *testing.T, writes, failing int) {
	const stride = 3 * chunk.BlockSize
	dir := Dir(t.TempDir())
	cached, err := dir.Create("file")
	if err != nil {
		t.Fatal(err)
	}
	defer cached.Close()
	want := bytes.Repeat([]byte{0xff}, writes*stride)
	if err := cached.WriteAt(want, 0); err != nil {
		t.Fatal(err)
	}
	direct, err := dir.Open("file")
	if err != nil {
		t.Fatal(err)
	}
	defer direct.Close()
	direct.PassCache()
	batch := make([]Write, writes)
	for i := range batch {
		batch[i].Off = int64(i * stride)
		for j := range 1 + i%2 {
			block := Buffer(chunk.BlockSize)
			block[0], block[1] = byte(i), byte(j)
			batch[i].Buffers = append(batch[i].Buffers, block)
		}
	}
	c, err := spareBatches.take(newBatchContext)
	if err != nil {
		t.Skip("AIO is unavailable:", err)
	}
	c.giveBack()
	batch[failing].Off = -chunk.BlockSize
	left := WriteBatch(direct, batch, func() {})
	if len(left) == 0 || left[0].Off >= 0 {
		t.Fatalf("%d writes are left, without the invalid one first", len(left))
	}
	for _, w := range batch {
		if w.Off >= 0 {
			copy(want[w.Off:], bytes.Join(w.Buffers, nil))
		}
	}
	for _, w := range left[1:] { // the kernel accepts nothing after an invalid request
		if err := cached.WriteAt(bytes.Join(w.Buffers, nil), w.Off); err != nil {
			t.Fatal(err)
		}
	}
	got := make([]byte, len(want))
	if err := cached.ReadAt(got, 0); err != nil || !bytes.Equal(got, want) || len(left) > batchDepth {
		t.Errorf("the file differs, with %d writes left: %v", len(left), err)
	}

	if err := cached.Sync(); err != nil {
		t.Fatal(err)
	}
	cached.Uncache(0, 0)
	batch[0].Buffers[0][2], want[2] = 7, 7
	left = WriteBatch(direct, batch[:2], func() {})
	if err := cached.ReadAt(got, 0); err != nil || !bytes.Equal(got, want) || len(left) > 0 {
		t.Errorf("the file differs after an overwrite, with %d writes left: %v", len(left), err)
	}
}
