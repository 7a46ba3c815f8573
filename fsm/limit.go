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

	// Adjustable sets rates that the owner can raise again, up to the volume's binding limit. That is
	// the limit that the commands without Adjustable have set.
	Adjustable bool `json:",omitempty" since:"8,refuse"`
}

func (c LimitVolume) apply(s *State) (any, error) {
	if err := cmp.Or(checkUser(c.User), checkPath(c.Path), checkLimit(c.Limit)); err != nil {
		return nil, err
	}
	v, err := s.liveVolume(c.User, c.Path)
	if err == nil {
		s.setLimit(v, c.Limit, c.Limit)
	}
	return nil, err
}

func (c LowerLimit) apply(s *State) (any, error) {
	if err := cmp.Or(checkUser(c.User), checkPath(c.Path), checkLimit(chunk.Limit{IOPS: c.IOPS, Bandwidth: c.Bandwidth})); err != nil {
		return nil, err
	}
	v, err := s.liveVolume(c.User, c.Path)
	if err != nil {
		return nil, err
	}
	binding := v.BindingLimit()
	if !c.Adjustable {
		s.setLimit(v, c.lower(v.Limit), c.lower(binding))
		return nil, nil
	}
	const advice = "an administrator can raise it with localsnap volume limit"
	switch allowed := c.lower(binding); {
	case c.IOPS > allowed.IOPS:
		return nil, refuse(InvalidArgument, "volume %s has a binding limit of %d operations per second: %s", c.Path, binding.IOPS, advice)
	case c.Bandwidth > allowed.Bandwidth:
		return nil, refuse(InvalidArgument, "volume %s has a binding limit of %d bytes per second: %s", c.Path, binding.Bandwidth, advice)
	}
	adjusted := v.Limit
	adjusted.IOPS = cmp.Or(c.IOPS, adjusted.IOPS)
	adjusted.Bandwidth = cmp.Or(c.Bandwidth, adjusted.Bandwidth)
	s.setLimit(v, adjusted, binding)
	return nil, nil
}

// lower returns l with those rates of c that are stricter.
func (c LowerLimit) lower(l chunk.Limit) chunk.Limit {
	return chunk.Limit{IOPS: stricter(l.IOPS, c.IOPS), Bandwidth: stricter(l.Bandwidth, c.Bandwidth), Burst: l.Burst}
}

// headroom records that the owner of a volume has chosen lower rates than its binding limit.
type headroom struct {
	Exists  bool
	Binding chunk.Limit `json:",omitzero"`
}

// BindingLimit returns the limit that only an administrator can raise.
func (v Volume) BindingLimit() chunk.Limit {
	if v.Headroom.Exists {
		return v.Headroom.Binding
	}
	return v.Limit
}

// stricter returns the lower of two limits, where 0 means unlimited.
func stricter(a, b uint64) uint64 { return min(cmp.Or(a, b), cmp.Or(b, a)) }

// stricterLimit returns a limit that allows no more than a, and no more than b.
func stricterLimit(a, b chunk.Limit) chunk.Limit {
	switch {
	case a.IOPS == 0 && a.Bandwidth == 0: // the burst of an unlimited volume means nothing
		return b
	case b.IOPS == 0 && b.Bandwidth == 0:
		return a
	}
	return chunk.Limit{IOPS: stricter(a.IOPS, b.IOPS), Bandwidth: stricter(a.Bandwidth, b.Bandwidth), Burst: min(a.Burst, b.Burst)}
}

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

func (s *State) setLimit(v Volume, l, binding chunk.Limit) {
	var room headroom
	if l != binding {
		room = headroom{Exists: true, Binding: binding}
	}
	if v.Limit != l || v.Headroom != room {
		v.Limit, v.Headroom = l, room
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
