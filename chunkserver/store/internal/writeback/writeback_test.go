package writeback

import (
	"bytes"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/blockspace"
	"github.com/localsnap/localsnap/chunkserver/store/vfs/vfstest"
)

const stepPeriod = 2 * time.Millisecond

// A batch is written at the pace of new blocks, slowly if there are none, and at once if it is awaited.
// Its blocks remain readable meanwhile.
func TestPacing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		space, err := blockspace.Open(vfstest.NewDisk(), "data", nil, true, slog.New(slog.DiscardHandler))
		if err != nil {
			t.Fatal(err)
		}
		const blocks = 200
		b, got := New(space.Files), make([]byte, chunk.BlockSize)
		addr := func(i int) blockspace.Addr { return blockspace.Addr(chunk.PartBlocks + 2*i) }
		content := func(i int) []byte { return bytes.Repeat([]byte{byte(i + 1)}, chunk.BlockSize) }
		expect := func(when string, want int) {
			t.Helper()
			synctest.Wait()
			written := 0
			for i := range blocks {
				if space.Read(got, addr(i)) == nil && bytes.Equal(got, content(i)) {
					written++
				} else if !b.ReadPlaced(got, addr(i)) || !bytes.Equal(got, content(i)) {
					t.Errorf("%s: block %d is neither written nor buffered", when, i)
				}
			}
			if written != want {
				t.Errorf("%s: %d blocks are written, want %d", when, written, want)
			}
		}
		for i := range blocks {
			b.Overwrite(addr(i), content(i))
		}
		b.Start(Pace{Period: stepPeriod})
		time.Sleep(3 * stepPeriod)
		expect("idle", 3)
		for range 80 {
			b.Add(got)
		}
		time.Sleep(stepPeriod)
		expect("after 80 new blocks", 100)
		began := time.Now()
		if err := b.Wait(); err != nil || time.Since(began) > 0 {
			t.Errorf("Wait took %v: %v", time.Since(began), err)
		}
		expect("awaited", blocks)
	})
}

// If the disk cannot keep up, no block waits for more than one step, and each step drains the cache.
func TestThrottle(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const blocks, requests, stepTime = 512, 16, 100 * time.Millisecond
		disk := vfstest.NewDisk()
		space, err := blockspace.Open(disk, "data", nil, true, slog.New(slog.DiscardHandler))
		if err != nil {
			t.Fatal(err)
		}
		disk.Interrupt(func(string, string) { time.Sleep(stepTime) })
		b, block := New(space.Files), make([]byte, chunk.BlockSize)
		for i := range blocks {
			b.Overwrite(blockspace.Addr(chunk.PartBlocks+2*i), block)
		}
		b.Start(Pace{Period: time.Hour, Requests: requests})
		for i := range blocks {
			began := time.Now()
			b.Add(block)
			b.Throttle(blocks)
			if i == blocks-1 {
				err = b.Wait()
			}
			if took := time.Since(began); took > stepTime || err != nil {
				t.Errorf("block %d waited for %v: %v", i, took, err)
			}
		}
		if n := disk.Count("sync data"); n != blocks/requests {
			t.Errorf("%d syncs, want %d", n, blocks/requests)
		}

		disk.Interrupt(nil)
		for i := range blocks {
			b.Overwrite(blockspace.Addr(chunk.PartBlocks+2*i), block)
		}
		b.Start(Pace{Period: time.Hour, Requests: requests})
		err = b.Wait()
		if n := disk.Count("sync data") - blocks/requests; n != 5 || err != nil {
			t.Errorf("a disk without seeks took %d syncs, want 5: %v", n, err)
		}
	})
}

// On a hard disk, few writes are written back in rare steps, and the backlog of a burst waits for Throttle.
func TestSmallStepsAreGathered(t *testing.T) {
	pace, p := Pace{MinBlocks: 64}, progress{size: 2048}
	for i, step := range []struct {
		opened  int
		lagging bool
		want    int
	}{{10, false, 0}, {52, false, 65}, {1000, true, 1185}, {1010, false, 0}, {1040, false, 80}} {
		got := p.next(pace, step.opened, step.lagging)
		if got != step.want {
			t.Errorf("step %d has %d blocks, want %d", i, got, step.want)
		}
		p.written += min(got, 128)
	}
	for range pace.MinBlocks - 1 {
		p.next(pace, 1040, false)
	}
	if got := p.next(pace, 1040, false); got != pace.MinBlocks {
		t.Errorf("an idle store writes %d blocks, want %d", got, pace.MinBlocks)
	}
	for i := range maxSkips + 1 {
		if got := p.next(pace, 1040+i/10, false); got > 0 != (i == maxSkips) {
			t.Fatalf("beside a trickle of writes, step %d has %d blocks", i, got)
		}
	}
}
