package fsm

import (
	"maps"
	"slices"
	"strings"
)

// Since format 10, the state maintains sums that would otherwise need a scan of many volumes. Like the indexes, they
// are derived from the records. A sum of 0 is not stored.
//
//	lingering/USER  see State.Lingering
//	moving/POOL     see State.MovingTo

// A share is the number of bytes that a volume adds to the sum under a key of the bucket meta.
type share struct {
	key   string
	bytes uint64
}

// sharesOf returns the shares of a record.
func (s *State) sharesOf(r record) (shares []share) {
	v, ok := r.(Volume)
	if !ok {
		return nil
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
		s.setTotal(share.key, s.meta(share.key)-share.bytes)
	}
	for _, share := range after {
		s.setTotal(share.key, s.meta(share.key)+share.bytes)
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
func (s *State) sumShares(volumes []Volume) map[string]uint64 {
	totals := make(map[string]uint64)
	for _, v := range volumes {
		for _, share := range s.sharesOf(v) {
			totals[share.key] += share.bytes
		}
	}
	return totals
}

// createTotals creates the sums during the upgrade to format 10. No volume is marked as lingering yet.
func (s *State) createTotals() {
	totals := s.sumShares(s.Moving())
	for _, key := range slices.Sorted(maps.Keys(totals)) {
		s.setTotal(key, totals[key])
	}
}

// totals recomputes the sums, and compares them with the stored ones.
func (c *checker) totals() {
	want := make(map[string]uint64)
	if c.Format() >= 10 {
		want = c.sumShares(all[Volume](c.State))
	}
	must(c.bucket(bucketMeta).ForEach(func(k, _ []byte) error {
		if key := string(k); strings.HasPrefix(key, metaLingering("")) || strings.HasPrefix(key, metaMoving("")) {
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
