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

func (c LimitVolume) apply(s *State) (any, error) {
	l := c.Limit
	if err := cmp.Or(checkUser(c.User), checkPath(c.Path)); err != nil {
		return nil, err
	}
	switch {
	case l.IOPS != 0 && l.IOPS < minIOPS:
		return nil, refuse(InvalidArgument, "limit of %d operations per second: must be at least %d, or 0 for none", l.IOPS, minIOPS)
	case l.Bandwidth != 0 && l.Bandwidth < minBandwidth:
		return nil, refuse(InvalidArgument, "limit of %d bytes per second: must be at least %d, or 0 for none", l.Bandwidth, minBandwidth)
	case l.Burst > maxBurst:
		return nil, refuse(InvalidArgument, "burst of %d seconds: at most %d are allowed", l.Burst, maxBurst)
	}
	v, err := s.liveVolume(c.User, c.Path)
	if err != nil || v.Limit == l {
		return nil, err
	}
	v.Limit = l
	put(s, v)
	s.setMeta(metaLimited, s.index)
	return nil, nil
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
