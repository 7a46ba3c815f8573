package fsm

import (
	"cmp"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// Bounds of a rate limit. Below the minimums, clients would time out their requests.
const (
	minIOPS      = 10
	minBandwidth = 1 << 20
	maxBurst     = 3600 // seconds
)

// LimitVolume sets the rate limit of a volume. From format 6 on, a new clone inherits the limit
// of its source, so that an owner cannot shed a limit by cloning.
type LimitVolume struct {
	User  string
	Path  string
	Limit chunk.Limit
}

// LowerLimit tightens the rate limit of a volume. Rates that are 0, or higher than the current
// ones, have no effect. An owner can therefore use it without escaping an administrator's limit.
type LowerLimit struct {
	User      string
	Path      string
	IOPS      uint64
	Bandwidth uint64
}

func (c LimitVolume) apply(s *State) (any, error) {
	if err := cmp.Or(checkUser(c.User), checkPath(c.Path), checkLimit(c.Limit)); err != nil {
		return nil, err
	}
	v, err := s.liveVolume(c.User, c.Path)
	if err == nil {
		s.setLimit(v, c.Limit)
	}
	return nil, err
}

func (c LowerLimit) apply(s *State) (any, error) {
	if err := cmp.Or(checkUser(c.User), checkPath(c.Path), checkLimit(chunk.Limit{IOPS: c.IOPS, Bandwidth: c.Bandwidth})); err != nil {
		return nil, err
	}
	v, err := s.liveVolume(c.User, c.Path)
	if err == nil {
		s.setLimit(v, chunk.Limit{IOPS: stricter(v.Limit.IOPS, c.IOPS), Bandwidth: stricter(v.Limit.Bandwidth, c.Bandwidth), Burst: v.Limit.Burst})
	}
	return nil, err
}

// stricter returns the lower of two limits, where 0 means unlimited.
func stricter(a, b uint64) uint64 { return min(cmp.Or(a, b), cmp.Or(b, a)) }

func checkLimit(l chunk.Limit) error {
	switch {
	case l.IOPS != 0 && l.IOPS < minIOPS:
		return refuse(InvalidArgument, "limit of %d operations per second: must be at least %d, or 0 for none", l.IOPS, minIOPS)
	case l.Bandwidth != 0 && l.Bandwidth < minBandwidth:
		return refuse(InvalidArgument, "limit of %d bytes per second: must be at least %d, or 0 for none", l.Bandwidth, minBandwidth)
	case l.Burst > maxBurst:
		return refuse(InvalidArgument, "burst of %d seconds: at most %d are allowed", l.Burst, maxBurst)
	}
	return nil
}

func (s *State) setLimit(v Volume, l chunk.Limit) {
	if v.Limit != l {
		v.Limit = l
		put(s, v)
		s.setMeta(metaLimited, s.index)
	}
}

// Limited returns the log index of the last change to any rate limit.
func (s *State) Limited() uint64 { return s.meta(metaLimited) }

// LimitOf returns the rate limit of an attachment's volume.
func (s *State) LimitOf(attachment uint64) chunk.Limit {
	a, ok := load[Attachment](s, Attachment{ID: attachment}.key())
	if !ok {
		return chunk.Limit{}
	}
	return s.volume(a.Volume).Limit
}
