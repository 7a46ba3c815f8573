package fsm

import (
	"github.com/dustin/go-humanize/english"
	"github.com/google/uuid"
)

// A hidden snapshot has no name, and exists only for its clones, including those in /RecycleBin. A Clone of
// a volume's current content takes one. A deferred DeleteSnapshot turns a named snapshot into one.

// hasClones reports whether a live or deleted clone reads from a snapshot.
func (s *State) hasClones(snapshot uuid.UUID) bool {
	return s.count(byParent, children(snapshot, true))+s.count(byParent, children(snapshot, false)) > 0
}

// hide makes a snapshot with clones a hidden one. The caller has checked its holds and reservations.
func (s *State) hide(n Snapshot) error {
	switch {
	case s.count(byReader, string(n.UUID[:])) > 0:
		return refuse(SnapshotInUse, "snapshot %s of %s is attached", n.Name, n.Path)
	case n.MadeBy == ByMove: // a hidden snapshot may have the same sequence number
		return refuse(SnapshotInUse, "snapshot %s of %s belongs to a move and has clones: flatten or delete them first", n.Name, n.Path)
	}

	s.keepForMove(n)
	n.Hidden, n.Name, n.MadeBy = true, "", ByUser
	n.Holds, n.Until, n.Group = nil, 0, uuid.Nil
	put(s, n)

	// A rollback takes no undo snapshot if Saved has the same content, but the user cannot return to a hidden one.
	if v := s.volume(n.Volume); v.Saved == n.UUID {
		v.Saved = uuid.Nil
		put(s, v)
	}
	return nil
}

// release removes a hidden snapshot if its last clone no longer depends on it.
func (s *State) release(id uuid.UUID) {
	n, ok := load[Snapshot](s, id[:])
	if !ok || !n.Hidden || s.hasClones(id) {
		return
	}
	remove(s, n)
	s.removeView(n)
	s.erode(n.Volume)
}

// adviseAtLimit says how to make room for another snapshot of v. Lists omit the hidden snapshots, so it
// names the deleted clones that keep some.
func (s *State) adviseAtLimit(v Volume) string {
	var paths []string
	snapshots, clones := 0, 0
	for _, id := range s.uuids(bySeq, hidden(v.ID)) {
		if s.count(byParent, children(id, true)) > 0 {
			continue
		}
		snapshots++
		clones += s.count(byParent, children(id, false))
		if len(paths) < maxAbridged {
			for _, clone := range s.idsFrom(byParent, children(id, false), 0, maxAbridged) {
				paths = append(paths, pathFor(v.User, s.volume(clone)))
			}
		}
	}

	if snapshots > 0 {
		return "deleted clones in " + RecycleBin + " keep " + english.Plural(snapshots, "hidden snapshot", "") + " (" + abridgeFirst(paths, clones) +
			"): delete those clones permanently, or clone one named snapshot instead of the volume"
	}
	if n := s.count(bySeq, hidden(v.ID)); n > 0 {
		return "its clones keep " + english.Plural(n, "hidden snapshot", "") + ": delete some snapshots, or flatten or permanently delete some clones"
	}
	return "delete some first"
}

// pathFor returns the path of a volume, unless it belongs to another user.
func pathFor(user string, v Volume) string {
	if owns(user, v.User) {
		return v.Path
	}
	return "one of another user"
}
