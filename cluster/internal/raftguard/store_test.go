package raftguard

import (
	"slices"
	"testing"
)

// A compactionLog records the ranges that it is asked to remove.
type compactionLog struct {
	Disk
	ranges [][2]uint64
}

func (l *compactionLog) Compact(first, last uint64) error {
	l.ranges = append(l.ranges, [2]uint64{first, last})
	return nil
}

func TestLongCompactionIsSplit(t *testing.T) {
	t.Parallel()
	const first, second, third = 5, 5 + maxCompacted, 5 + 2*maxCompacted
	log, want := new(compactionLog), [][2]uint64{{first, second - 1}, {second, third - 1}, {third, third}}
	if err := compactInPieces(log, first, third); err != nil || !slices.Equal(log.ranges, want) {
		t.Errorf("the compaction removes %v, %v; want %v", log.ranges, err, want)
	}
}
