package fsm

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"testing"
)

// The checks accept every tree that bbolt builds: deep ones, with overflow pages, and after the deletion of long ranges.
func TestSoundTreesPass(t *testing.T) {
	t.Parallel()
	const keys = 300
	rng := rand.New(rand.NewPCG(testSeed(t), 0))
	v, model := newVictim(t, Format), table{memory: new(memory)}
	changeRange := func(b table) {
		from := max(0, rng.IntN(keys)-keys/4)
		to, insert := min(keys, from+1<<rng.IntN(10)), rng.IntN(2) == 0
		for i := from; i < to; i++ {
			key := fmt.Appendf(nil, "%04d%*s", i, i*37%900, "")
			if insert {
				value := make([]byte, rng.IntN(1<<rng.IntN(15)))
				must(b.Put(key, value))
				must(model.Put(key, value))
			} else {
				must(b.Delete(key))
				must(model.Delete(key))
			}

			got, _ := b.cursor().Seek(key)
			if want, _ := model.cursor().Seek(key); !bytes.Equal(got, want) {
				t.Fatalf("a search for %d finds %.4q, want %.4q", i, got, want)
			}
		}
	}

	for range *flips {
		v.check(v.update(func(s *State) {
			for range 1 + rng.IntN(3) {
				changeRange(s.bucket(bucketTerms))
			}
		}))
		v.check(v.committed().view(func(s *State) error { return v.committed().verify(context.Background(), s) }))
	}
}
