package fsm

import (
	"iter"
	"maps"
	"slices"
	"strings"
)

// Since format 10, the state maintains sums that would otherwise need a scan of many volumes. Like the indexes, they
// are derived from the records. A sum of 0 is not stored.
//
//	lingering/USER  see State.Lingering
//	moving/POOL     see State.MovingTo
//	volumes/USER    the number of the user's volumes outside /RecycleBin, since format 15

// A share is the amount that a volume adds to the sum under a key of the bucket meta.
type share struct {
	key    string
	amount uint64
}

const volumeCountFormat = 15

func metaVolumes(user string) string { return "volumes/" + user }

// sharesOf returns the shares of a record.
func (s *State) sharesOf(r record) (shares []share) {
	v, ok := r.(Volume)
	if !ok {
		return nil
	}
	if provisioned(v) > 0 && s.Format() >= volumeCountFormat {
		shares = append(shares, share{metaVolumes(v.User), 1})
	}
	if v.Trash != nil && v.Trash.Lingers {
		shares = append(shares, share{metaLingering(v.User), v.Size})
	}
	if v.Move != nil && !v.Move.Job.Stopped {
		shares = append(shares, share{metaMoving(s.volume(v.Move.Target).Pool), v.Move.Job.size()})
	}
	return shares
}

// updateTotals updates the sums when the record now replaces old.
func (s *State) updateTotals(old, now record) {
	before, after := s.sharesOf(old), s.sharesOf(now)
	if slices.Equal(before, after) || s.Format() < 10 {
		return
	}
	for _, share := range before {
		s.setTotal(share.key, s.meta(share.key)-share.amount)
	}
	for _, share := range after {
		s.setTotal(share.key, s.meta(share.key)+share.amount)
	}
}

func (s *State) setTotal(key string, bytes uint64) {
	if bytes == 0 {
		must(s.bucket(bucketMeta).Delete([]byte(key)))
	} else {
		s.setMeta(key, bytes)
	}
}

// sumShares recomputes the sums from some volumes.
func (s *State) sumShares(volumes iter.Seq[Volume]) map[string]uint64 {
	totals := make(map[string]uint64)
	for v := range volumes {
		for _, share := range s.sharesOf(v) {
			totals[share.key] += share.amount
		}
	}
	return totals
}

// createTotals computes all sums during an upgrade that adds some.
func (s *State) createTotals() {
	totals := s.sumShares(s.Volumes())
	for _, key := range slices.Sorted(maps.Keys(totals)) {
		s.setTotal(key, totals[key])
	}
}

// totals recomputes the sums, and compares them with the stored ones.
func (c *checker) totals() {
	want := make(map[string]uint64)
	if c.Format() >= 10 {
		want = c.sumShares(c.Volumes())
	}
	must(c.bucket(bucketMeta).forEach(func(k, _ []byte) error {
		key := string(k)
		begins := func(prefix string) bool { return strings.HasPrefix(key, prefix) }
		if slices.ContainsFunc([]string{metaLingering(""), metaMoving(""), metaVolumes("")}, begins) {
			want[key] += 0 // so that a sum without shares is compared too
		}
		return nil
	}))
	for key, bytes := range want {
		if stored := c.meta(key); stored != bytes {
			c.fail("the sum %q is %d, want %d", key, stored, bytes)
		}
	}
}
