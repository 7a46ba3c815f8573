package fleet

import (
	"slices"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// A delay says why the leader does not yet resync a replica that is out. The values of the API's field ResyncDelay
// are the reasons.
type delay struct {
	reason string
	left   time.Duration // 0 if only more free space ends it
}

// delays returns the longest delay of each present chunkserver. It only explains the decisions of repair.go.
func (f *Fleet) delays(now time.Time, chunkservers map[chunk.ChunkserverID]serverStatus) (delays map[chunk.ChunkserverID]delay) {
	for _, config := range f.copysets {
		for _, m := range config.Members {
			id := m.Chunkserver
			if m.State != chunk.Out || chunkservers[id].standing != present {
				continue
			}
			d := f.delay(now, copyID{config.ID, id}, chunkservers[id].needMargin)
			if longest := delays[id]; longest.reason == "" || d.left > longest.left {
				set(&delays, id, d)
			}
		}
	}
	return delays
}

// delay returns the delay of one replica, which is zero if it has none.
func (f *Fleet) delay(now time.Time, c copyID, needMargin []chunk.CopysetID) (longest delay) {
	if slices.Contains(needMargin, c.copyset) {
		return delay{reason: "margin"}
	}
	for _, d := range []delay{
		{"space", f.refusals[c].ends.Sub(now)},
		{"space", f.refusals[c].outright.ends.Sub(now)},
		{"lag", f.backoffs[c.id].ends.Sub(now)},
		{"slow", f.slowDisks[c.id].eviction.ends.Sub(now)},
	} {
		if d.left > longest.left {
			longest = d
		}
	}
	return longest
}
