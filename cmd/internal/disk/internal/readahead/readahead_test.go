package readahead

import (
	"testing"
	"testing/synctest"
	"time"
)

// The tests of package nbdrelay check the cache's content, through a relay.

// newCache returns a cache on a link with long round trips.
func newCache(t *testing.T, diskSize int64) *Cache {
	c, err := New(diskSize, minMemory)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Close)

	c.link = link{roundTrip: time.Second, rate: maxTripBytes}
	return c
}

// miss reads a page, completes all fetches, and returns their bytes.
func miss(c *Cache, offset int64) int64 {
	r := Range{offset, pageSize}
	trip := c.BeginRead(r)
	time.Sleep(time.Second)
	c.EndRead(r, trip)
	return fetchAll(c)
}

func fetchAll(c *Cache) (fetched int64) {
	for f := c.BeginFetch(); f != nil; f = c.BeginFetch() {
		fetched += f.Length
		time.Sleep(time.Second)
		c.EndFetch(f, true)
	}
	return fetched
}

// The reads of each zone look like the beginning of a cluster, but no further read follows.
func TestUselessFetchesStop(t *testing.T) {
	const zones, readsPerZone = 100, 8

	synctest.Test(t, func(t *testing.T) {
		c := newCache(t, 3*zones*zoneSize)
		tease := func(from int64) (fetched int64) {
			for read := range int64(zones * readsPerZone) {
				fetched += miss(c, from+read*zoneSize/readsPerZone)
			}
			return fetched
		}

		early, late := tease(0), tease(zones*zoneSize)
		if early == 0 || late > 2*zones*readsPerZone*pageSize+BlockSize {
			t.Errorf("the cache has fetched %d KiB at first, and %d KiB later", early>>10, late>>10)
		}

		if misses := readPages(c, Range{2 * zones * zoneSize, zoneSize}); misses > 100 {
			t.Errorf("%d of 4,096 dense reads have missed afterward", misses)
		}
	})
}

// readPages reads each page of a range, and returns the number of misses.
func readPages(c *Cache, r Range) (misses int) {
	for offset := r.Offset; offset < r.end(); offset += pageSize {
		if page := (Range{offset, pageSize}); c.Has(page) {
			c.Hit(page)
			fetchAll(c)
		} else {
			miss(c, offset)
			misses++
		}
	}
	return misses
}

// A database writes to the blocks that it reads. That must not make the plan forget where the reads cluster.
func TestWrittenBlockIsFetchedAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCache(t, 2*zoneSize)
		readPages(c, Range{zoneSize, 16 * BlockSize})

		written := Range{zoneSize + BlockSize, pageSize}
		c.BeginWrite(written)
		c.EndWrite(written)

		if misses := readPages(c, Range{written.Offset, BlockSize}); misses != 1 {
			t.Errorf("%d reads of the written block have missed, want 1", misses)
		}
	})
}

func TestHistoryIsBounded(t *testing.T) {
	const zones = 10 * maxZones

	c := newCache(t, zones*zoneSize)
	for zone := range int64(zones) {
		c.BeginRead(Range{zone * zoneSize, pageSize})
		c.BeginRead(Range{zone*zoneSize + BlockSize/2, pageSize})
	}

	if len(c.plan.zones) > maxZones || len(c.plan.sweeps) != maxSweeps {
		t.Errorf("the plan has %d zones and %d sweeps", len(c.plan.zones), len(c.plan.sweeps))
	}
}

func TestMemory(t *testing.T) {
	const mib, gib = 1 << 20, 1 << 30

	for _, tt := range []struct {
		machine, cgroup uint64
		want            int64
	}{
		{machine: 4 * gib, want: 128 * mib},
		{machine: 256 * gib, want: 512 * mib},
		{machine: 256 * gib, cgroup: gib, want: 64 * mib},
		{machine: 4 * gib, cgroup: 64 * gib, want: 128 * mib},
		{machine: 4 * gib, cgroup: 100 * mib, want: 0},
		{machine: 0, want: 0},
	} {
		if got := memoryWithin(tt.machine, tt.cgroup); got != tt.want {
			t.Errorf("%+v: got %d", tt, got)
		}
	}
}
