package fsm

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"testing"
)

// Two states get the same random accesses, one of them through the cache. Each result is equal, and so is each commit.
func TestCounterCacheChangesNothing(t *testing.T) {
	t.Parallel()
	compareCounterCache(t, derivedIndexFormat-1, bucketCounts)
	compareCounterCache(t, Format, bucketMeta)
}

func compareCounterCache(t *testing.T, format uint64, bucket string) {
	seed := testSeed(t)
	cached, plain := newVictim(t, format), newVictim(t, format)

	for round := range uint64(30) {
		var got, want []string
		cached.check(cached.update(func(s *State) {
			s.transaction().cacheCounters()
			got = accessCounters(s.bucket(bucket), rand.New(rand.NewPCG(seed, round)))
			s.transaction().writeBackCounters()
		}))
		plain.check(plain.update(func(s *State) { want = accessCounters(s.bucket(bucket), rand.New(rand.NewPCG(seed, round))) }))

		for i := range want {
			if got[i] != want[i] {
				t.Fatalf("seed %d: read %d of round %d returns %s, want %s", seed, i, round, got[i], want[i])
			}
		}
		if !bytes.Equal(storedCounters(cached, bucket), storedCounters(plain, bucket)) {
			t.Fatalf("seed %d: the stored records differ after round %d", seed, round)
		}
	}
}

// accessCounters makes random changes, and returns the results of random reads between them.
func accessCounters(counts table, r *rand.Rand) (results []string) {
	record := func(key, value []byte) { results = append(results, fmt.Sprintf("%q=%q", key, value)) }
	for range 300 {
		key := fmt.Appendf(nil, "key%02d", r.IntN(20))
		switch r.IntN(5) {
		case 0:
			must(counts.Delete(key))
		case 1:
			record(key, counts.Get(key))
		case 2:
			c := counts.cursor()
			record(c.Seek(key))
			record(c.prev())
		default:
			must(counts.Put(key, []byte(number(r.Uint64()))))
		}
	}
	return results
}

// storedCounters returns all records of a bucket. It fails if they do not match the bucket's sum.
func storedCounters(v victim, bucket string) (all []byte) {
	v.check(v.View(func(s *State) error {
		s.transaction().bucket(bucket).walk(func(key, value []byte) { all = fmt.Appendf(all, "%q=%q", key, value) })
		return nil
	}))
	return all
}
