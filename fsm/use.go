package fsm

import "slices"

// maxUseSamples is the number of samples that a pool retains, one for each day.
const maxUseSamples = 90

// UseSample is the space that a pool used on a day.
type UseSample struct {
	Day   uint64 // since the epoch, by the leader's wall clock
	Bytes uint64 // of one replica
}

// RecordUse adds a sample to the history of some pools. It replaces the samples of that day and of later ones,
// which a clock that was ahead has left.
type RecordUse struct {
	Day   uint64
	Bytes map[string]uint64 // by pool
}

func keyUse(pool string) []byte { return []byte("use/" + pool) }

// UseHistory returns the samples of a pool, oldest first.
func (s *State) UseHistory(pool string) []UseSample {
	samples, _ := lookUp[[]UseSample](s.bucket(bucketMeta), keyUse(pool))
	return samples
}

func (c RecordUse) apply(s *State) (any, error) {
	for _, p := range s.AllPools() {
		bytes, sampled := c.Bytes[p.Name]
		if !sampled {
			continue
		}
		samples := slices.DeleteFunc(slices.Clone(s.UseHistory(p.Name)), func(u UseSample) bool { return u.Day >= c.Day })
		samples = append(samples, UseSample{c.Day, bytes})
		putMeta(s, keyUse(p.Name), samples[max(0, len(samples)-maxUseSamples):])
	}
	return nil, nil
}
