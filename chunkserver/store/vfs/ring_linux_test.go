package vfs

import (
	"bytes"
	"os"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/turn"
	"github.com/localsnap/localsnap/integration/testkit/testneed"
)

const ringBlocks = 2 * ringReads

func blockOf(i int) []byte { return bytes.Repeat([]byte{byte(i), byte(i >> 8)}, chunk.BlockSize/2) }

// uncachedFile returns a file of ringBlocks, none of which the cache has if the file system can do without.
func uncachedFile(t *testing.T) File {
	file, err := Dir(t.TempDir()).Create("blocks")
	for i := 0; err == nil && i < ringBlocks; i++ {
		err = file.WriteAt(blockOf(i), int64(i)*chunk.BlockSize)
	}
	if err == nil {
		t.Cleanup(func() { file.Close() })
		err = file.Sync()
	}
	if err != nil {
		t.Fatal(err)
	}
	file.Uncache(0, 0)
	return file
}

// openRing returns a Ring that the kernel has given queues. It skips the test on a machine that has
// none, but not in CI: a Ring that fails to get them would pass unnoticed.
func openRing(t *testing.T) *Ring {
	r := NewRing()
	r.opening.Do(r.open)
	if r.queues == nil {
		testneed.Missing(t, "io_uring")
	}
	return r
}

// startBlock starts to read a block, and counts the read if it is filled.
func startBlock(t *testing.T, r *Ring, file File, i int, filled *atomic.Int32, done func()) {
	p := make([]byte, chunk.BlockSize)
	r.Start(file, p, int64(i)*chunk.BlockSize, func(ok bool) {
		if ok {
			filled.Add(1)
			if !bytes.Equal(p, blockOf(i)) {
				t.Errorf("block %d begins with %x", i, p[:2])
			}
		}
		done()
	})
}

// Cached and uncached reads complete without further calls to the ring.
func TestRingReadsFromTheDisk(t *testing.T) {
	r, file := openRing(t), uncachedFile(t)
	defer r.Close()
	var filled atomic.Int32
	var readers sync.WaitGroup
	const goroutines, rounds = 4, 8
	for g := range goroutines {
		readers.Go(func() {
			ended := make(chan struct{}, 1)
			for i := range rounds * ringBlocks / goroutines {
				if i%16 == 0 {
					file.Uncache(0, 0)
				}
				startBlock(t, r, file, (g+37*i)%ringBlocks, &filled, func() { ended <- struct{}{} })
				turn.End()
				<-ended
			}
		})
	}
	readers.Wait()
	if filled.Load() != rounds*ringBlocks {
		t.Errorf("%d of %d reads were filled", filled.Load(), rounds*ringBlocks)
	}
}

// Close waits for all callbacks, even with more reads than ring entries, and releases the kernel's
// resources.
func TestRingEndsAllReads(t *testing.T) {
	file := uncachedFile(t)
	descriptors := func() int {
		all, _ := os.ReadDir("/proc/self/fd")
		return len(all)
	}
	before := descriptors()
	r := openRing(t)
	var filled, ended atomic.Int32
	for i := range ringBlocks {
		startBlock(t, r, file, 37*i%ringBlocks, &filled, func() { ended.Add(1) })
	}
	r.Close()
	if ended.Load() != ringBlocks || filled.Load() < ringReads {
		t.Errorf("of %d reads %d have ended, and %d were filled", ringBlocks, ended.Load(), filled.Load())
	}
	if after := descriptors(); after > before {
		t.Errorf("%d file descriptors, and %d before", after, before)
	}
}

// A read past the end of the file, or one that the kernel rejects, reports filled as false.
func TestRingReportsFailures(t *testing.T) {
	r, file := openRing(t), uncachedFile(t)
	defer r.Close()
	read := func(block int) bool {
		ended := make(chan bool, 1)
		r.Start(file, make([]byte, 2*chunk.BlockSize), int64(block)*chunk.BlockSize, func(filled bool) { ended <- filled })
		turn.End()
		return <-ended
	}
	if read(ringBlocks - 1) {
		t.Error("a read that extends past the end of the file was reported as filled")
	}
	fd := r.queues.fd
	r.queues.fd = -1
	if read(0) {
		t.Error("the kernel has taken nothing, and the read is filled")
	}
	r.queues.fd = fd
	if !read(0) {
		t.Error("the ring did not recover from the failed submission")
	}
}

// Without io_uring, a read completes immediately.
func TestRingWithoutTheKernel(t *testing.T) {
	r, file := NewRing(), uncachedFile(t)
	r.opening.Do(func() {})
	defer r.Close()
	p := make([]byte, chunk.BlockSize)
	if err := file.ReadAt(p, 0); err != nil {
		t.Fatal(err)
	}
	var filled, ended atomic.Int32
	startBlock(t, r, file, 0, &filled, func() { ended.Add(1) })
	if cached := file.ReadCached(p, 0); ended.Load() != 1 || cached != (filled.Load() == 1) {
		t.Errorf("the cache has the block: %t; %d reads have ended, and %d were filled", cached, ended.Load(), filled.Load())
	}
}
