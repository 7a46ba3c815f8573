package unitcache

import (
	"testing"

	"github.com/localsnap/localsnap/integration/testkit/testseed"
)

func TestUselessPrefetchesStop(t *testing.T) {
	const volumeUnits, reads = 20_000, 300
	p, fetched := newPlan(nil, maxUnits), make(map[int64]bool)
	isMissing := func(index int64) bool { return !fetched[index] }
	misses := 0
	read := func(index int64) {
		if isMissing(index) {
			misses++
		}
		p.use(index, isMissing(index), zoneUnits, 1)
		for ok := true; ok; index, ok = p.next(isMissing) {
			fetched[index] = true
		}
	}

	for _, index := range testseed.Rand(t, 0).Perm(volumeUnits)[:reads] {
		read(int64(index))
	}
	if len(fetched) > volumeUnits/8 {
		t.Errorf("random reads have fetched %d units", len(fetched))
	}

	misses = 0
	for i := range int64(reads) {
		read(2*volumeUnits + i)
	}
	if misses > reads/10 {
		t.Errorf("a later sequential read has had %d misses", misses)
	}
}
