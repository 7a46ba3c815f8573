package fsm

import (
	"cmp"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// A deleted volume lingers once a longer recycle time has kept it in /RecycleBin for more than Settings.Retention.
// It then counts toward its owner's quota on size again.
//
// Every new volume needs its owner's total. Since format 10, the Tick that ends a volume's grace period sets
// Trash.Lingers, and the state maintains the totals. From format 15 on, ExpireTrash marks those that exceed the
// Tick's budget. Earlier formats scan the owner's recycle bin instead.

func metaLingering(user string) string { return "lingering/" + user }

// Lingering returns the size of a user's deleted volumes that count toward the quota, in bytes.
func (s *State) Lingering(user string) (size uint64) {
	if s.Format() >= 10 {
		return s.meta(metaLingering(user))
	}
	for _, v := range s.scanLingering(user) {
		size += v.Size
	}
	return size
}

// lingers reports whether the grace period of a deleted volume has ended.
func (s *State) lingers(t *Trash) bool {
	return t.Extra > 0 && t.Time+s.Settings().Retention <= s.Clock()
}

// scanLingering returns a user's lingering volumes without the index of format 10.
func (s *State) scanLingering(user string) (volumes []Volume) {
	if s.Settings().RecycleTime == 0 {
		return nil
	}
	s.scan(byPossession, ownerGroup(user, RecycleBin), "", func(_, value []byte) bool {
		if v := s.file(value).Volume; s.lingers(v.Trash) {
			volumes = append(volumes, *v)
		}
		return true
	})
	return volumes
}

// nameLingering continues a refusal with a user's largest lingering volumes.
func (s *State) nameLingering(user string) string {
	var largest []Volume
	count := s.count(byLingering, text(user))
	if s.Format() >= 10 {
		s.scan(byLingering, text(user), "", func(key, _ []byte) bool {
			largest = append(largest, s.volume(chunk.VolumeID(fromNumber(key[8:]))))
			return len(largest) < maxAbridged
		})
	} else {
		largest = s.scanLingering(user)
		count = len(largest)
		slices.SortStableFunc(largest, func(a, b Volume) int { return cmp.Compare(b.Size, a.Size) })
	}
	if count == 0 {
		return ""
	}
	var paths []string
	for _, v := range largest {
		paths = append(paths, v.Path)
	}
	return ". These deleted volumes count until they are deleted again, or purged: " + abridgeFirst(paths, count)
}

func (v Volume) lingerEntries() []indexEntry {
	switch {
	case v.Trash == nil || v.Trash.Extra == 0:
		return nil
	case v.Trash.Lingers:
		return []indexEntry{{byLingering, text(v.User), number(^v.Size) + number(v.ID), ""}}
	}
	return []indexEntry{{byGrace, "", number(v.Trash.Time) + number(v.ID), ""}}
}

// markLingering sets Trash.Lingers for the volumes whose grace period has ended, until the command's budget ends.
func (s *State) markLingering() {
	budget := s.trashBudget()
	for _, v := range s.dueToLinger(budget.left) {
		v.Trash.Lingers = true
		put(s, v)
		budget.spend(1)
	}
}

// dueToLinger returns up to limit volumes whose grace period has ended, and that are not marked yet. Before format 10,
// it finds none.
func (s *State) dueToLinger(limit int) (due []Volume) {
	s.scan(byGrace, "", "", func(key, _ []byte) bool {
		v := s.volume(chunk.VolumeID(fromNumber(key[8:])))
		wanted := len(due) < limit && s.lingers(v.Trash)
		if wanted {
			due = append(due, v)
		}
		return wanted
	})
	return due
}

// lingering checks Trash.Lingers against the clock.
func (c *checker) lingering() {
	for _, id := range c.Trashed() {
		t := c.volume(id).Trash
		want := c.Format() >= 10 && c.lingers(t)
		awaitsMark := want && c.Format() >= trashBudgetFormat
		if t.Lingers != want && !awaitsMark {
			c.fail("volume %d lingers: %v, but its record says otherwise", id, want)
		}
	}
}
