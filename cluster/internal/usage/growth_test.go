package usage

import (
	"fmt"
	"testing"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// The volume that took the last of the space has grown most, however fast it did so, and however much
// larger another one is.
func TestGrowthCoversTheLatestData(t *testing.T) {
	const archive, log = 1, 2
	for _, pace := range []time.Duration{time.Second, time.Hour, 30 * 24 * time.Hour} {
		now := time.Unix(1e9, 0)
		g := newGrowth(now)
		sizes := make(map[chunk.VolumeID]uint64)
		grow := func(id chunk.VolumeID, steps int) {
			for range steps {
				g.change(id, sizes[id], sizes[id]+10)
				sizes[id] += 10
				now = now.Add(pace)
				g.advance(now)
			}
		}
		grow(archive, 70)
		grow(log, 30)
		if a, l := g.of(archive, sizes[archive]), g.of(log, sizes[log]); l <= a {
			t.Errorf("at one step in %v, the archive has grown by %d and the log by %d", pace, a, l)
		}
		g.advance(now.Add(3 * maxPeriod))
		g.advance(now.Add(5 * maxPeriod))
		if l := g.of(log, sizes[log]); l != 0 {
			t.Errorf("days later, the log has still grown by %d", l)
		}
	}
}

func TestOnlyTheLargestGrowthIsRecorded(t *testing.T) {
	const volumes, blocksPerMiB = 100, 1 << 20 / chunk.BlockSize
	l := beginTerm(volumes)
	measureAll(l, func(chunk.VolumeID) Volume { return Volume{Lives: someLives, Part: 1} })
	for id := range chunk.VolumeID(volumes) {
		l.Store(id, Volume{Lives: someLives, Part: 1 + uint64(id%50)*blocksPerMiB})
	}

	classes, _ := l.AdvanceGrowth(start)
	if got := fmt.Sprint(classes[0].Baselines); got != "[{47 4096} {48 4096} {49 4096} {98 4096} {99 4096}]" {
		t.Errorf("the baselines are %s", got)
	}
}
