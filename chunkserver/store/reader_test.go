package store

import (
	"bytes"
	"context"
	"slices"
	"sync"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/files"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
	"github.com/localsnap/localsnap/chunkserver/store/vfs/vfstest"
	"github.com/localsnap/localsnap/chunkserver/turn"
)

// readStarted reads n blocks from first through a Reader. It returns nil if the Reader defers
// to ReadAt.
func readStarted(s *Store, view *chunk.View, ref chunk.Ref, first, n int) (p []byte) {
	if p = make([]byte, n*chunk.BlockSize); startRead(s, view, ref, p, first) {
		return p
	}
	return nil
}

// startRead reads with a Reader, and reports whether it has filled p.
func startRead(s *Store, view *chunk.View, ref chunk.Ref, p []byte, first int) (filled bool) {
	reader := s.NewReader()
	defer reader.Close()
	reader.Start(view, ref, p, uint32(first*chunk.BlockSize), func(ok bool) { filled = ok })
	return
}

// A Reader returns the same data as ReadAt, and leaves corrupt blocks to ReadAt, which reports
// them.
func TestReaderFallsBack(t *testing.T) {
	d := vfstest.NewDisk()
	c := &client{Store: mustOpen(t, "", onDisk(d))}
	c.must(t, writeOp(ref10, 1, 2, filled(1, 7)))
	view := head(1)
	read := func(n int) []byte { return readStarted(c.Store, view, ref10, 1, n) }
	if want := c.mustRead(t, view, ref10.Index, 1, 3); !bytes.Equal(read(3), want) {
		t.Error("cached data was not read")
	}
	if read(maxAsyncBlocks+1) != nil {
		t.Error("a large range was read at once")
	}
	must(t, c.Checkpoint(context.Background()))
	c.corrupt(t, d, ref10, 1, 2)
	if read(3) != nil {
		t.Error("a damaged block was read")
	}
}

// Reads on a real disk race with small and large overwrites, and with checkpoints that
// free the old blocks. Each read returns a version that was current during the read.
func TestReaderBesideWriters(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	opts := small
	opts.SegmentBytes, opts.QueueBytes = 2<<20, 4<<20
	c := &client{Store: mustOpen(t, dir, opts)}
	reader, view, rng := c.NewReader(), head(1), seeded(t)
	defer reader.Close()

	var mu sync.Mutex
	var versions [2 * part][][]byte // of each block, the latest last
	write := func(first, n int, stamp uint64) {
		data := stamped(stamp, n)
		mu.Lock()
		for i := range n {
			versions[first+i] = append(versions[first+i], blockOf(data, i))
		}
		mu.Unlock()
		c.must(t, writeOp(ref10, 1, first, data))
	}
	var reads sync.WaitGroup
	filledReads := 0
	read := func(first, n int) {
		p, known := make([]byte, n*chunk.BlockSize), make([]int, n)
		for i := range known {
			known[i] = len(versions[first+i]) - 1
		}
		reads.Add(1)
		reader.Start(view, ref10, p, uint32(first*chunk.BlockSize), func(filled bool) {
			defer reads.Done()
			if !filled {
				return
			}
			mu.Lock()
			defer mu.Unlock()
			filledReads++
			for i, oldest := range known {
				if !slices.ContainsFunc(versions[first+i][oldest:], func(v []byte) bool { return bytes.Equal(v, blockOf(p, i)) }) {
					t.Errorf("block %d matches no version that was current during the read", first+i)
				}
			}
		})
	}

	write(0, 2*part, 1)
	const rounds, each = 40, 30
	for round := range uint64(rounds) {
		c.mustRead(t, view, 0, 0, 1)
		file, err := vfs.Dir(dir).Open(files.SlotFile)
		must(t, err)
		file.Uncache(0, 0)
		must(t, file.Close())
		for range each {
			read(rng.IntN(2*part-maxAsyncBlocks), 1+rng.IntN(maxAsyncBlocks))
		}
		turn.End()
		if rng.IntN(4) == 0 {
			write(rng.IntN(2)*part, part, 1000*(round+1))
		} else {
			write(rng.IntN(2*part-8), 1+rng.IntN(8), 1000*(round+1))
		}
		c.Committed(0, c.lsn)
		must(t, c.Checkpoint(t.Context()))
	}
	reads.Wait()
	t.Logf("%d of %d reads were filled", filledReads, rounds*each)
	if filledReads == 0 {
		t.Error("no read was filled, so the test exercised nothing")
	}
}
