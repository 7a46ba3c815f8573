package fsm

import (
	"cmp"
	"slices"

	"github.com/dustin/go-humanize/english"
	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// A hidden snapshot has no name, and exists only for its clones, including those in /RecycleBin. A Clone of
// a volume's current content takes one. A deferred DeleteSnapshot turns a named snapshot into one. So does
// any DeleteSnapshot that would otherwise purge a guest clone.
//
// Root can read a hidden snapshot by its UUID, so that a backup stores the data that the clones share only once.
// Such a reader keeps the snapshot, as a clone does. So does a download that began before the deletion (download.go).

// ReadableSnapshot is like [State.SnapshotByUUID], but lets Root find a hidden snapshot too.
func (s *State) ReadableSnapshot(user string, id uuid.UUID, path string) (Snapshot, error) {
	mayBeHidden := user == Root && path == "" && s.Format() >= 12
	if n, _ := load[Snapshot](s, id[:]); n.Hidden && mayBeHidden {
		return s.snapshot(id), nil
	}
	return s.SnapshotByUUID(user, id, path)
}

// attachableHidden returns the volume of the hidden snapshot that c attaches.
func (s *State) attachableHidden(c Attach) (chunk.VolumeID, error) {
	n, _ := load[Snapshot](s, c.Hidden[:])
	switch {
	case !n.Hidden:
		return 0, refuse(NotExist, "hidden snapshot %s does not exist", c.Hidden)
	case !c.ReadOnly:
		return 0, refuse(Unsupported, "snapshot %s is read-only", c.Hidden)
	}

	v := s.volume(n.Volume)
	if v.Trash != nil { // only deleted clones keep the snapshot, and a reader must not keep it for longer
		return 0, refuse(NotExist, "hidden snapshot %s is being deleted", c.Hidden)
	}
	n.Path = v.Path
	return v.ID, cmp.Or(v.checkCurrent(), v.checkNotFencing(), n.checkDone())
}

// keepsHidden reports whether a hidden snapshot has a clone or a reader.
func (s *State) keepsHidden(id uuid.UUID) bool {
	return s.hasClones(id) || s.count(byReader, string(id[:])) > 0
}

// hasClones reports whether a live or deleted clone reads from a snapshot.
func (s *State) hasClones(snapshot uuid.UUID) bool {
	return s.count(byParent, children(snapshot, true))+s.count(byParent, children(snapshot, false)) > 0
}

// overtakesBackup reports whether c deletes n although backups hold it. The deferred deletion of a shared snapshot
// does so, because the owner cannot know when an administrator's backup reads that image. From format 14 on, the same
// holds for each image of an image volume, because backups hold the newest one until their next run.
func (c DeleteSnapshot) overtakesBackup(s *State, n Snapshot) bool {
	ofImageVolume := s.Format() >= 14 && n.MadeBy == ByUser && s.volume(n.Volume).Image.On
	retiresImage := c.Deferred && (ofImageVolume || !n.Share.IsZero())
	holds := s.held(n)
	onlyBackups := len(holds) > 0 && !slices.ContainsFunc(holds, Hold.byUser)
	return retiresImage && onlyBackups
}

// hideForBackup hides a snapshot that a backup may be reading. It removes one that has neither clones nor readers.
func (s *State) hideForBackup(n Snapshot) {
	s.hide(n)
	s.release(n.UUID)
}

// hideForClones hides a snapshot that has clones or downloads. The caller has checked its holds and reservations.
func (s *State) hideForClones(n Snapshot) error {
	switch {
	case s.count(byReader, string(n.UUID[:])) > 0 && !s.onlyDownloaded(n.UUID):
		return refuse(SnapshotInUse, "snapshot %s of %s is attached", n.Name, n.Path)
	case n.MadeBy == ByMove: // a hidden snapshot may have the same sequence number
		return refuse(SnapshotInUse, "snapshot %s of %s belongs to a move and has clones: flatten or delete them first", n.Name, n.Path)
	}

	s.hide(n)
	return nil
}

func (s *State) hide(n Snapshot) {
	s.keepForMove(n)
	s.removeName(n)
}

// removeName turns n into a hidden snapshot.
func (s *State) removeName(n Snapshot) {
	n.Hidden, n.Name, n.MadeBy = true, "", ByUser
	n.clearAttributes()
	put(s, n)

	// A rollback takes no undo snapshot if Saved has the same content, but the user cannot return to a hidden one.
	if v := s.volume(n.Volume); v.Saved == n.UUID {
		v.Saved = uuid.Nil
		put(s, v)
	}
}

// clearAttributes removes the holds, the deadline, the group and the share of a deleted snapshot whose data stays,
// as it does for clones, a backup or a move.
func (n *Snapshot) clearAttributes() {
	n.Holds, n.Until, n.Group = nil, 0, uuid.Nil
	n.Share, n.FromDraft, n.Doubtful = Share{}, false, false
}

// release removes a hidden snapshot once it has neither clones nor readers.
func (s *State) release(id uuid.UUID) {
	n, ok := load[Snapshot](s, id[:])
	if !ok || !n.Hidden || s.keepsHidden(id) {
		return
	}
	remove(s, n)
	s.removeView(n)
	s.erode(n.Volume)
}

// adviseAtLimit says how to make room for another snapshot of v. Lists omit the hidden snapshots, so it
// names the deleted clones that keep some.
func (s *State) adviseAtLimit(v Volume) string {
	if guests := s.guestClones(v.User, s.uuids(bySeq, hidden(v.ID))...); guests.exist() {
		return "delete some first. Deleted snapshots count while they have clones: " + guests.explain(v.Path)
	}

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
