package fsm

import (
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// A copyset that accepts no writes may have current members: they are not in sync, but have every
// acknowledged write (see chunk.Member). Its primary still acknowledges fences and purges, which those
// members miss. So while any copyset has a current member, the state records all such operations, and
// reissues them when a copyset continues from one.

// maxReissues bounds the volumes with a recorded fence, and so the size of a configuration.
const maxReissues = 1024

// A reissue has the operations on a volume that a current member may have missed.
type reissue struct {
	Volume   chunk.VolumeID
	Copysets chunk.CopysetRange // that store the volume
	Fence    chunk.Token        `json:",omitzero"`
	Purged   bool               `json:",omitempty"`
	Removed  *Volume            `json:",omitempty"` // its last record, if the purge has removed that
}

func (reissue) table() string { return "reissues" }
func (r reissue) key() []byte { return []byte(number(r.Volume)) }

func (r reissue) entries() []indexEntry {
	if r.Fence == (chunk.Token{}) {
		return nil
	}
	return []indexEntry{{byFence, "", number(r.Volume), ""}}
}

// RecordFence records a fence that the leader is about to submit to a copyset with current members.
// The command is Stale unless the copyset is still in Epoch, the only one in which the leader may then
// submit the fence.
type RecordFence struct {
	Copyset chunk.CopysetID
	Epoch   chunk.Epoch
	Fence   chunk.Fence
}

func (c RecordFence) apply(s *State) (any, error) {
	if !s.isProvisional(c.Copyset, c.Epoch) {
		return nil, refuse(Stale, "copyset %d has no current members in epoch %d", c.Copyset, c.Epoch)
	}
	r, _ := load[reissue](s, reissue{Volume: c.Fence.Volume}.key())
	if r.Fence == (chunk.Token{}) && s.count(byFence, "") >= maxReissues {
		return nil, refuse(Occupied, "too many volumes have been fenced while writes are blocked: start the nodes that are down")
	}
	if c.Fence.Token.Compare(r.Fence) <= 0 {
		return nil, nil
	}
	r.Volume, r.Fence = c.Fence.Volume, c.Fence.Token
	if v, exists := load[Volume](s, r.key()); exists {
		r.Copysets = s.RangeOf(v)
	}
	put(s, r)
	return nil, nil
}

// FenceRecorded reports whether c would succeed and change nothing.
func (s *State) FenceRecorded(c RecordFence) bool {
	r, _ := load[reissue](s, reissue{Volume: c.Fence.Volume}.key())
	return s.isProvisional(c.Copyset, c.Epoch) && c.Fence.Token.Compare(r.Fence) <= 0
}

// isProvisional reports whether a copyset is in the given epoch and has current members.
func (s *State) isProvisional(id chunk.CopysetID, epoch chunk.Epoch) bool {
	return string(s.find(byCurrent, "", number(id))) == number(epoch)
}

// recordPurge records a completed purge of v, if any copyset has current members.
func (s *State) recordPurge(v Volume) {
	if s.count(byCurrent, "") == 0 {
		return
	}
	r, _ := load[reissue](s, reissue{Volume: v.ID}.key())
	r.Volume, r.Copysets, r.Purged = v.ID, s.RangeOf(v), true
	if v.Purging {
		r.Removed = &v
	}
	put(s, r)
}

// marksCurrent reports whether any of the configurations has a current member.
func (c Reconfigure) marksCurrent() bool {
	return slices.ContainsFunc(c.Copysets, func(set chunk.Copyset) bool { return set.HasCurrent() })
}

// checkCurrent returns an error unless the marks of current members in next follow from present.
func checkCurrent(present, next chunk.Copyset) error {
	for _, m := range next.Members {
		before := present.Member(m.Chunkserver)
		switch {
		case !m.Current:
		case m.State == chunk.InSync, count(next, chunk.InSync) >= next.WriteMinimum():
			return refuse(InvalidArgument, "chunkserver %d cannot be marked as current in copyset %d: it is in sync, or the copyset accepts writes", m.Chunkserver, next.ID)
		case before == nil, before.State != chunk.InSync && (!before.Current || completesResync(present, next)):
			return refuse(InvalidArgument, "chunkserver %d may have missed entries of copyset %d, so it is not current", m.Chunkserver, next.ID)
		}
	}
	if continues(present, next) && count(next, chunk.InSync) > 1 {
		return refuse(InvalidArgument, "copyset %d can continue from a current member only if no other is in sync", next.ID)
	}
	return nil
}

// completesResync reports whether a member that was not current becomes in sync. That member regards the
// entries that it has pulled as committed, and current members may lack those.
func completesResync(present, next chunk.Copyset) bool {
	return slices.ContainsFunc(present.Members, func(m chunk.Member) bool {
		return m.State == chunk.Syncing && !m.Current && isInSync(next, m.Chunkserver)
	})
}

// continues reports whether a current member becomes in sync although it may not have caught up
// with the primary.
func continues(present, next chunk.Copyset) bool {
	return slices.ContainsFunc(present.Members, func(m chunk.Member) bool {
		if !m.Current || !isInSync(next, m.Chunkserver) {
			return false
		}
		sameProcess := m.Incarnation == next.Member(m.Chunkserver).Incarnation
		return m.State != chunk.Syncing || !sameProcess || count(next, chunk.InSync) == 1
	})
}

func isInSync(set chunk.Copyset, id chunk.ChunkserverID) bool {
	m := set.Member(id)
	return m != nil && m.State == chunk.InSync
}

// nextFences returns the fences of the configuration that follows present. They stay until another
// member becomes in sync, which shows that the primary has ordered them.
func (s *State) nextFences(present, next chunk.Copyset) (fences []chunk.Fence) {
	if continues(present, next) {
		for r := range recordsFrom[reissue](s, nil) {
			if r.Fence != (chunk.Token{}) && r.Copysets.Contains(next.ID) {
				fences = append(fences, chunk.Fence{Volume: r.Volume, Token: r.Fence})
			}
		}
		return fences
	}
	if count(next, chunk.InSync) > 1 || next.Primary != present.Primary {
		return nil
	}
	return present.Fences
}

// reissuePurges requests the recorded purges again, and those in progress. A copyset that continues from a
// current member may have lost them, because that member did not receive them.
func (s *State) reissuePurges(continued []chunk.CopysetID) {
	if len(continued) == 0 {
		return
	}
	for _, id := range s.ids(byGarbage, "") {
		if v := s.volume(id); slices.ContainsFunc(continued, s.RangeOf(v).Contains) {
			s.addGarbage(&v, v.dirtyRanges()...)
			put(s, v)
		}
	}
	for _, r := range all[reissue](s) {
		if !r.Purged || !slices.ContainsFunc(continued, r.Copysets.Contains) {
			continue
		}
		v, exists := load[Volume](s, r.key())
		if !exists {
			v = *r.Removed
		}
		s.addGarbage(&v, allLayers)
		put(s, v)
	}
}

// dropReissues deletes the recorded operations once no copyset has current members.
func (s *State) dropReissues() {
	if s.count(byCurrent, "") > 0 {
		return
	}
	for _, r := range all[reissue](s) {
		remove(s, r)
	}
}
