package fsm

import (
	"time"

	"github.com/localsnap/localsnap/internal/warning"
)

// A command that creates a volume, a snapshot or a clone may find the object that an equal command has created. This
// repeat can be a retry, which must succeed. It can also be a new request that reuses the name, and that must not get
// old data. A retry with a client's key finds its receipt, and never gets here (once.go). For all other repeats:
//
//   - If the object has the content that a first execution would give it, the command succeeds.
//   - Otherwise, a command without a client's key succeeds with a warning if the object is younger than retryWindow,
//     because Curve's clients retry without a key.
//   - Otherwise, the command fails with Used.
//
// The state does not see writes. It therefore assumes that each writer changes the content.

// repeatFormat is the first format with these rules. Before it, every repeat succeeds.
const repeatFormat = 16

// retryWindow is how long a repeat without a client's key counts as a retry, in microseconds.
const retryWindow = 60 * 1_000_000

// A repeatWarning replaces the value of a repeated CreateVolume whose volume may no longer read as zeros.
type repeatWarning string

// A repeat describes the existing object that a repeated command has found.
type repeat struct {
	object     string // PATH or PATH@NAME
	created    uint64 // in microseconds since the epoch
	difference string // why its content may differ from that of a new object, or ""
}

// admitRepeat decides a repeated command with the time now. It returns a refusal, or else a warning that may be empty.
func (s *State) admitRepeat(r repeat, now uint64) (string, error) {
	if s.Format() < repeatFormat || r.difference == "" {
		return "", nil
	}

	created := time.UnixMicro(int64(r.created)).UTC().Format(time.RFC3339)
	age := max(now, r.created) - min(now, r.created) // another server's clock may have given the earlier time
	if age <= retryWindow && !s.hasClientKey {
		return warning.RetriedCreation.With(r.object, created, r.difference), nil
	}
	return "", refuse(Used, "%s already exists: it was created at %s, and %s: choose another name, or delete it first", r.object, created, r.difference)
}

// recordChange records that the head of v may differ from all snapshots that it has had so far. The caller stores v.
func (s *State) recordChange(v *Volume) {
	if s.Format() >= repeatFormat {
		v.Changed = v.Seq
	}
}

// inferChanges sets Volume.Changed during the upgrade to repeatFormat. before is the previous format.
func (s *State) inferChanges(before uint64) {
	// Volume.Left exists from format 3 on. A new cluster begins in an older format too, but has had no client.
	knowsWriters := before >= 3 || s.last(counterAttachment) == 0

	for _, id := range s.volumeIDs() {
		v := s.volume(id)
		_, written := s.Writer(id)
		if untouched := knowsWriters && !written && v.Left == 0; untouched {
			continue
		}

		v.Changed = v.Seq
		saved, found := load[Snapshot](s, v.Saved[:])
		if idleSince := found && saved.Seq == v.Seq-1; idleSince { // a rollback sets Saved too, but advances further
			v.Changed = saved.Seq
		}
		put(s, v)
	}
}

// repeatOfVolume describes v to a command that would create it.
func repeatOfVolume(v Volume) repeat {
	r := repeat{object: v.Path, created: v.Time}
	if v.Changed != 0 || v.Mark != "" {
		r.difference = "it has had a writer or a rollback since"
	}
	return r
}

// repeatOfSnapshot describes n to a command that would take it.
func (s *State) repeatOfSnapshot(n Snapshot) repeat {
	r := repeat{object: n.Path + "@" + n.Name, created: n.Time}
	switch v := s.volume(n.Volume); {
	case v.Changed > n.Seq:
		r.difference = "its volume has had a writer or a rollback since"
	case v.Size != n.Size:
		r.difference = "its volume has been extended since"
	}
	return r
}

// admitRepeatedSet is admitRepeat for the snapshots of one CreateSnapshots.
func (s *State) admitRepeatedSet(snapshots []Snapshot, now uint64) (string, error) {
	for _, n := range snapshots {
		if r := s.repeatOfSnapshot(n); r.difference != "" {
			return s.admitRepeat(r, now)
		}
	}
	return "", nil
}

// repeatOfClone describes the clone v to the command c, which would create it.
func (s *State) repeatOfClone(c Clone, v Volume) repeat {
	r := repeatOfVolume(v)
	switch {
	case r.difference != "":
	case c.TakesSnapshot():
		r.difference = s.differenceFromSource(v)
	case c.takesNewest():
		if newest, err := s.sourceSnapshot(c); err != nil || newest.UUID.String() != v.Origin.Source {
			r.difference = "its snapshot is no longer the newest one"
		}
	}
	return r
}

// differenceFromSource says why a new clone of the same path may differ from v, a clone of a volume's current content.
// It returns "" if they are equal.
func (s *State) differenceFromSource(v Volume) string {
	first, seq := v.Origin.Volume, v.Origin.Seq
	if parent, found := load[Snapshot](s, v.Parent[:]); found && first == 0 { // the clone is older than repeatFormat
		first, seq = s.volume(parent.Volume).FirstID(), parent.Seq
	}

	source, err := s.VolumeByFirstID(first)
	atPath, pathInUse := s.lookup(v.Origin.Source)
	replaced := pathInUse && (atPath.Volume == nil || atPath.Volume.ID != source.ID)
	switch {
	case err != nil, source.Purging, replaced:
		return "its source may have been written, deleted or replaced since"
	case source.Changed > seq:
		return "its source has had a writer or a rollback since"
	case source.Size > v.Size:
		return "its source has been extended since"
	}
	return ""
}
