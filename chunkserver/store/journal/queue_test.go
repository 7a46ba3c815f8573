package journal

import (
	"context"
	"slices"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
)

var nothing [1 << 20]byte

// put has a queue accept a request of records of some sizes, which are numbered in LSN.
func put(t *testing.T, q *queue, copyset chunk.CopysetID, first chunk.LSN, sizes ...int) {
	t.Helper()
	var items []*item
	for i, size := range sizes {
		r := Record{Kind: KindEntry, Copyset: copyset, LSN: first + chunk.LSN(i)}
		items = append(items, newItem().fill(r, nothing[:size], nil))
	}
	must(t, q.accept(context.Background(), items, nil, func() error { return nil }))
}

// take returns the next batch, which is executed at once.
func take(q *queue) []*item {
	items, _ := q.next(maxBatch)
	bytes := int64(0)
	for _, it := range items {
		bytes += it.size()
	}
	q.release(slices.Clone(items), bytes)
	return items
}

// Small records overtake large ones of other copysets, without starving them.
func TestSmallRecordsPassLargeOnes(t *testing.T) {
	q := newQueue(1<<30, maxSegment)
	const much, little = 900 << 10, 4 << 10
	for lsn := range chunk.LSN(8) {
		put(t, q, 1, lsn, much)
	}
	put(t, q, 1, 8, little)
	put(t, q, 2, 20, little)
	put(t, q, 3, 30, little, little)
	for i, want := range [][]chunk.LSN{
		{20},         // 8 keeps its place behind 7, and what came together stays together
		{0},          // a short batch: another small write may follow
		{1, 2, 3, 4}, // none did
		{5, 6, 7, 8, 30, 31},
	} {
		var got []chunk.LSN
		for _, it := range take(q) {
			got = append(got, it.LSN)
		}
		if !slices.Equal(got, want) {
			t.Fatalf("batch %d is %v, want %v", i, got, want)
		}
	}
}

// A record with a pending slot write is overtaken by other copysets' records, but not by its own
// copyset's.
func TestRecordsWaitForTheirData(t *testing.T) {
	q := newQueue(1<<30, maxSegment)
	put(t, q, 1, 0, 256<<10)
	put(t, q, 1, 1, 4096)
	put(t, q, 2, 10, 4096, 4096)
	put(t, q, 3, 20, 256<<10)
	waits := q.waiting[0]
	waits.waits = true
	expect := func(want ...chunk.LSN) {
		t.Helper()
		var got []chunk.LSN
		for items := take(q); len(items) > 0; items = take(q) {
			for _, it := range items {
				got = append(got, it.LSN)
			}
		}
		if !slices.Equal(got, want) {
			t.Errorf("taken: %v, want %v", got, want)
		}
	}
	expect(10, 11, 20)
	q.close(context.Canceled)
	if _, more := q.next(maxBatch); !more {
		t.Error("the queue ended with accepted records unwritten")
	}
	q.ready(waits, waits)
	expect(0, 1)
	if _, more := q.next(maxBatch); more {
		t.Error("the queue does not end")
	}
}

// Each copyset's records stay in order, and none is lost or starved.
func TestRecordsOfACopysetStayInOrder(t *testing.T) {
	t.Parallel()
	rng := testseed.Rand(t, 0)
	q := newQueue(1<<30, maxSegment)
	const copysets = 5
	var accepted, taken [copysets]chunk.LSN
	waits := 0 // batches without the oldest record
	for range 1000 {
		for range rng.IntN(4) {
			copyset := rng.IntN(copysets)
			sizes := make([]int, 1+rng.IntN(2))
			for i := range sizes {
				sizes[i] = 4096 << rng.IntN(9)
			}
			put(t, q, chunk.CopysetID(copyset), accepted[copyset], sizes...)
			accepted[copyset] += chunk.LSN(len(sizes))
		}
		if len(q.waiting) == 0 {
			continue
		}
		oldest := q.waiting[0]
		items := take(q)
		for _, it := range items {
			if it.LSN != taken[it.Copyset] {
				t.Fatalf("record %d of copyset %d comes when %d is due", it.LSN, it.Copyset, taken[it.Copyset])
			}
			taken[it.Copyset]++
		}
		waits++
		if items[0] == oldest {
			waits = 0
		} else if waits > 1 {
			t.Fatal("the oldest record is passed over and over")
		}
	}
	for len(q.waiting) > 0 {
		for _, it := range take(q) {
			taken[it.Copyset]++
		}
	}
	if taken != accepted {
		t.Errorf("%v records were taken, %v accepted", taken, accepted)
	}
}
