package readahead

import (
	"testing"
	"testing/synctest"
	"time"
)

// The tests of package nbdrelay check the cache's content, through a relay.

func newCache(t *testing.T, diskSize int64) *Cache {
	c, err := New(diskSize, minMemory)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Close)
	return c
}

// miss reads a page on a link with long round trips, completes all fetches, and returns their bytes.
func miss(c *Cache, offset int64) (fetched int64) {
	r := Range{offset, pageSize}
	trip := c.BeginRead(r)
	time.Sleep(time.Second)
	c.EndRead(r, trip)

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
		c := newCache(t, zones*zoneSize)
		c.link = link{roundTrip: time.Second, rate: maxTripBytes}
		var fetched int64
		for read := range int64(zones * readsPerZone) {
			fetched += miss(c, read*zoneSize/readsPerZone)
		}

		risked := firstCredit + zones*readsPerZone*c.link.tripValue()/missShare
		if fetched == 0 || fetched > risked {
			t.Errorf("the cache has fetched %d MiB, want some, but at most %d", fetched>>20, risked>>20)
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
