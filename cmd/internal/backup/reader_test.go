package backup

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/localsnap/localsnap/cmd/internal/backup/place/placetest"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
)

// Unaligned reads across holes, packed pieces and regions return the snapshot's content.
func TestReader(t *testing.T) {
	t.Parallel()
	r, v, random := open(t, new(placetest.Memory), nil), newVolume("db", 3), testseed.Rand(t, 0)
	const first, blocks = regionBlocks - 100, 200
	v.write(first+10, blocks-20)
	var b Backup
	for range 3 {
		for range 15 {
			v.write(first+random.IntN(blocks), 1)
			delete(v.now, first+random.IntN(blocks))
		}
		b = create(t, r, v)
	}
	want := make([]byte, blocks*blockSize)
	for i := range blocks {
		fill(want[i*blockSize:][:blockSize], v.now[first+i])
	}
	rd := r.NewReader(b, new(Work))
	for range scaled(200, 20) {
		from := random.IntN(len(want))
		got := bytes.Repeat([]byte{0xff}, 1+random.IntN(min(len(want)-from, 100_000)))
		off := int64(first*blockSize + from)
		if err := rd.ReadAt(t.Context(), got, off); err != nil || !bytes.Equal(got, want[from:][:len(got)]) {
			t.Fatalf("%d bytes at %d differ (error: %v)", len(got), off, err)
		}
	}
	var data []Range
	for at := range v.now {
		data = append(data, Range{int64(at) * blockSize, blockSize})
	}
	if got, err := rd.Allocated(t.Context(), 0, rd.Size()); err != nil || !slices.Equal(got, mergeRanges(data)) {
		t.Errorf("Allocated = %v, %v; want %v", got, err, mergeRanges(data))
	}
	if err := rd.ReadAt(t.Context(), make([]byte, 2), rd.Size()-1); err == nil {
		t.Error("a read past the end succeeds")
	}
}

func TestReaderFetchesOnDemand(t *testing.T) {
	t.Parallel()
	at := new(placetest.Memory)
	r := open(t, at, nil)
	rd := r.NewReader(create(t, r, spread("db", 4)), new(Work))
	n := countRequests(at, func() {
		for block := range int64(8) {
			check(t, rd.ReadAt(t.Context(), make([]byte, blockSize), 2*regionSize+block*blockSize))
		}
	})
	if n.all != 2 {
		t.Errorf("%d requests, want one block list and one piece", n.all)
	}
}

// Damage fails only the reads that need it, never yields zeros, and is repaired by the next backup.
func TestReaderMeetsDamage(t *testing.T) {
	t.Parallel()
	at, v := new(placetest.Memory), spread("db", 3)
	r := open(t, at, nil)
	b := create(t, r, v)
	corrupt(t, at, pieceOf(t, r, b, 0))
	check(t, at.Delete(t.Context(), pieceObject(b.lists[1].name)))
	rd, block := r.NewReader(b, new(Work)), make([]byte, blockSize)
	for region, damaged := range []bool{true, true, false} {
		if err := rd.ReadAt(t.Context(), block, int64(region)*regionSize); errors.Is(err, ErrDamaged) != damaged || !damaged && err != nil {
			t.Errorf("GiB %d: %v", region, err)
		}
	}
	if _, err := rd.Allocated(t.Context(), regionSize, 1); !errors.Is(err, ErrDamaged) {
		t.Errorf("Allocated without the block list: %v", err)
	}
	create(t, r, v)
	check(t, rd.ReadAt(t.Context(), block, 0))
	check(t, rd.ReadAt(t.Context(), block, regionSize))
}

func TestCacheEvictsLeastRecentlyUsed(t *testing.T) {
	t.Parallel()
	c := newCache[int](2, func(int) int { return 1 })
	var loaded []int
	for _, key := range []int{1, 2, 1, 3, 1, 2} {
		if got, err := c.get(t.Context(), key, func() (int, error) { loaded = append(loaded, key); return -key, nil }); err != nil || got != -key {
			t.Fatalf("get(%d) = %d, %v", key, got, err)
		}
	}
	if !slices.Equal(loaded, []int{1, 2, 3, 2}) || len(c.entries) != 2 {
		t.Errorf("loaded %v and holds %d entries", loaded, len(c.entries))
	}
}

// Concurrent callers share a load. If its caller is canceled, one of the others takes over.
func TestCacheSharesLoads(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCache[int](1, func(int) int { return 1 })
		ctx, cancel := context.WithCancel(t.Context())
		go c.get(ctx, 0, func() (int, error) { <-ctx.Done(); return 0, ctx.Err() })
		synctest.Wait()
		var loads, sum atomic.Int64
		for range 5 {
			go func() {
				got, _ := c.get(t.Context(), 0, func() (int, error) { loads.Add(1); time.Sleep(time.Second); return 7, nil })
				sum.Add(int64(got))
			}()
		}
		synctest.Wait()
		cancel()
		time.Sleep(time.Minute)
		if loads.Load() != 1 || sum.Load() != 5*7 {
			t.Errorf("%d loads, and the results add up to %d", loads.Load(), sum.Load())
		}
	})
}
