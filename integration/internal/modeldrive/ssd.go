package modeldrive

import (
	"math/rand/v2"
	"time"
)

const (
	ssdRate       = 500e6 // bytes per second
	ssdCommand    = 10 * time.Microsecond
	ssdRead       = 100 * time.Microsecond // latency of the flash, which overlaps with other requests
	ssdCleanFlush = 30 * time.Microsecond
)

// ssd is a SATA SSD without power-loss protection. It serves requests in order, so a flush delays those
// behind it. A flush after a write takes between 0.5 and 2.5 times its mean.
type ssd struct {
	flush    time.Duration
	random   *rand.Rand
	counters *Counters

	free  time.Duration // when the scheduled work ends
	dirty bool          // a write has followed the last flush
}

func (s *ssd) schedule(queue []*request, _ time.Duration) time.Duration {
	for _, r := range queue {
		if r.due != never {
			continue
		}
		work := s.work(r)
		s.counters.Busy += work
		s.free = max(s.free, r.arrived) + work
		r.due = s.free
		if r.op == read {
			r.due += ssdRead
		}
	}
	return never
}

// work returns the time for which a request occupies the drive.
func (s *ssd) work(r *request) time.Duration {
	switch {
	case r.op != flush:
		s.dirty = s.dirty || r.op == write
		return ssdCommand + transfer(r.size(), ssdRate)
	case !s.dirty:
		return ssdCleanFlush
	}
	s.dirty = false
	return time.Duration(float64(s.flush) / 2 * min(1+s.random.ExpFloat64(), 5))
}
