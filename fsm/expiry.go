package fsm

import (
	"cmp"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// A clone can expire, so that a job that crashes leaves nothing behind. The first Tick after its time
// deletes it exactly as Delete would. If Delete would be refused, each later Tick tries again.

// Expiry says when a clone is deleted. It is zero for a volume that does not expire.
type Expiry struct {
	At      uint64 // on the cluster clock
	Refused uint64 `json:",omitempty"` // when its deletion was last refused
}

// SetExpiry sets, renews or removes the expiry of a clone, which may have been flattened since.
type SetExpiry struct {
	User      string
	Path      string
	ExpiresIn uint64 // microseconds from now; 0 removes the expiry
	Clock     uint64 // the leader's reading of the cluster clock
}

// expiryEntries sorts a clone whose deletion was refused behind those that have not been tried yet.
func (v Volume) expiryEntries() []indexEntry {
	if v.Expiry.At == 0 || v.Trash != nil || v.Purging {
		return nil
	}
	return []indexEntry{{byExpiry, "", number(max(v.Expiry.At, v.Expiry.Refused)) + number(v.ID), ""}}
}

// newExpiry returns the expiry after a duration, or none if that is 0. clock is the leader's reading.
func (s *State) newExpiry(clock, duration uint64) Expiry {
	if duration == 0 {
		return Expiry{}
	}
	return Expiry{At: max(s.Clock(), clock) + duration}
}

// ExpiryOf returns when a volume expires, in microseconds since the epoch, or 0 if it does not. If that
// time has passed, obstacle says why the volume still exists. now is the wall clock.
func (s *State) ExpiryOf(v Volume, now uint64) (at uint64, obstacle string) {
	if v.Expiry.At == 0 || v.Trash != nil {
		return 0, ""
	}

	lastTick := cmp.Or(s.meta(metaTicked), now) // the wall clock at s.Clock
	at = lastTick + v.Expiry.At - s.Clock()
	if expired := at <= now || v.Expiry.At <= s.Clock(); !expired {
		return at, ""
	}

	if err := s.checkDiscard(v); err != nil {
		obstacle = err.Error()
	}
	return at, obstacle
}

func (c SetExpiry) apply(s *State) (any, error) {
	v, err := s.liveVolume(c.User, c.Path)
	switch {
	case err != nil:
		return nil, err
	case c.ExpiresIn == 0:
	case v.Origin == nil:
		return nil, refuse(Unsupported, "%s was not created as a clone, and only clones can expire", v.Path)
	case v.Restored.State == Standby:
		return nil, refuse(Unsupported, "%s is a standby volume, which cannot expire", v.Path)
	}

	v.Expiry = s.newExpiry(c.Clock, c.ExpiresIn)
	put(s, v)
	return nil, nil
}

// expireClones tries to delete up to maxExpired clones whose time has passed. now is the wall clock.
func (s *State) expireClones(now uint64) {
	clock := s.Clock()
	var due []chunk.VolumeID
	s.scan(byExpiry, "", "", func(key, _ []byte) bool {
		if fromNumber(key) > clock {
			return false
		}
		due = append(due, chunk.VolumeID(fromNumber(key[8:])))
		return len(due) < maxExpired
	})

	var deleted []string
	for _, id := range due {
		v := s.volume(id)
		if err := s.discard(v, clock); err != nil {
			v.Expiry.Refused = clock
			put(s, v)
			continue
		}
		deleted = append(deleted, v.Path)
	}
	s.noteExpiry(Event{Severity: Note, Time: now}, deleted, "expired")
}

// expiryActor makes the events about expiry count as activity, so that they displace no failure.
const expiryActor = "the expiry of clones"

// noteExpiry records one event about some clones, if there are any.
func (s *State) noteExpiry(e Event, paths []string, what string) {
	if len(paths) == 0 {
		return
	}
	e.Key, e.What = "expiry", english.Plural(len(paths), "clone", "")+" "+what+": "+abridge(paths)
	s.recordEvents(expiryActor, e)
}

// keepRestored removes the expiry of a volume that a user restores, because the next Tick would delete it
// again. The caller stores v.
func (s *State) keepRestored(v *Volume, path string, now uint64) {
	if v.Expiry.At != 0 {
		v.Expiry = Expiry{}
		s.noteExpiry(Event{Severity: Note, Time: now, Why: "It was restored after its deletion."}, []string{path}, "will no longer expire")
	}
}

// dropExpiries removes all expiries from revived metadata, because the lost history may have renewed or
// removed them.
func (s *State) dropExpiries(now uint64) {
	var kept []Volume
	s.scan(byExpiry, "", "", func(key, _ []byte) bool {
		kept = append(kept, s.volume(chunk.VolumeID(fromNumber(key[8:]))))
		return true
	})

	var paths []string
	for _, v := range kept {
		v.Expiry = Expiry{}
		put(s, v)
		paths = append(paths, v.Path)
	}
	s.noteExpiry(Event{
		Severity: Warning, Time: now,
		Why: "The metadata was restored, and may lack later renewals.",
		Do:  "delete the clones that you no longer need, or set their time again with localsnap clone expire",
	}, paths, "will no longer expire")
}
