package unitcache

import (
	"context"
	"crypto/sha256"
	"fmt"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/buffer"
)

// An unchangedVolume confirms each hash without computing it, so that a benchmark measures only the runner's work.
type unchangedVolume struct{ *volume }

func (v unchangedVolume) Fetch(_ context.Context, off, n int64, have *hash) ([]byte, bool, error) {
	if have != nil {
		return nil, true, nil
	}
	return v.bytesAt(off, n), false, nil
}

// BenchmarkRead reads a volume from start to end. With -cpu 1, SHA-256 alone is the floor for a job.
func BenchmarkRead(b *testing.B) {
	const size = 128 << 20
	buffer.Spoil(false)
	defer buffer.Spoil(true)
	r := newRunner(b, 4*size)
	r.options.Size = size

	run := func(name string, pass func()) {
		b.Run(name, func(b *testing.B) {
			b.SetBytes(size)
			for b.Loop() {
				pass()
			}
		})
	}
	readAll := func(c *Cache, length int64) {
		p := make([]byte, length)
		for off := int64(0); off < size; off += length {
			if err := c.ReadAt(b.Context(), p, off); err != nil {
				b.Error(err)
			}
		}
	}
	job := func() {
		c := Open(r.dir, unchangedVolume{&r.volume}, r.options)
		readAll(c, 128<<10)
		c.Close()
	}

	run("sha256", func() {
		for range size / unitSize {
			sha256.Sum256(zeros[:])
		}
	})
	run("cold", func() {
		r.options.User += "x"
		job()
	})
	job()
	run("warm", job)

	c := r.open()
	readAll(c, unitSize)
	for _, length := range []int64{4 << 10, 128 << 10} {
		run(fmt.Sprint("again-", length), func() { readAll(c, length) })
	}
}
