package fsm

import (
	"cmp"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/internal/quote"
)

// After a restore of the metadata, the drives' records can show that some content is gone (liveness.go). Such a
// snapshot gets the status SnapshotError, and such a head gets a Mismatch. Reads, clones, rollbacks and backups of that
// content fail. The system deletes none of it, because it can include the newest writes. A Rescue lets the owner read it.

// A Mismatch says what the lost history has done to a volume, so that its head is not what the state describes.
type Mismatch string

const (
	// Deleted means that the volume was purged.
	Deleted Mismatch = "deleted"
	// SourceDeleted means that the clone's source snapshot was purged, and that no record shows a complete flatten.
	SourceDeleted Mismatch = "source-deleted"
	// RolledBack means that the head mixes the writes from before and after a rollback. Another rollback ends that.
	RolledBack Mismatch = "rolled-back"
)

// losesSnapshots reports whether the mismatch affects all snapshots of the volume too. No command ends such a mismatch.
func (m Mismatch) losesSnapshots() bool { return m == Deleted || m == SourceDeleted }

// The groups of the index byRestore.
const (
	unverified = "u" // volumes; key: first copyset, id
	mismatched = "v" // volumes; key: id; value: id
	inError    = "s" // snapshots with a name; key: volume, sequence number, UUID; value: UUID
	keptTrash  = "t" // volumes; key: id; value: id
)

func (v Volume) restoreEntries() (entries []indexEntry) {
	id := number(v.ID)
	if v.Unverified {
		entries = append(entries, indexEntry{byRestore, unverified, number(v.Range.First) + id, ""})
	}
	if v.Mismatch != "" && v.Trash == nil && !v.Purging {
		entries = append(entries, indexEntry{byRestore, mismatched, id, id})
	}
	if v.Trash != nil && v.Trash.Kept {
		entries = append(entries, indexEntry{byRestore, keptTrash, id, id})
	}
	return entries
}

// markSnapshot records that the data of a snapshot is gone. Its holds end, so that it can be deleted. Its share stays,
// because the next image inherits that.
func (s *State) markSnapshot(n Snapshot) {
	if n.Status == SnapshotDone {
		n.Status, n.Holds, n.Until = SnapshotError, nil, 0
		put(s, n)
	}
}

// markVolume stores a verified volume with its mismatch, which may be "".
func (s *State) markVolume(v Volume, mismatch Mismatch) {
	v.Mismatch = mismatch
	if v.Trash != nil && mismatch == Deleted { // it has nothing left to keep
		v.Trash.Kept = false
	}

	cancelsFlatten := v.Flattening && mismatch.losesSnapshots()
	if cancelsFlatten {
		v.Flattening, v.Progress = false, 0
	}
	put(s, v)

	if cancelsFlatten {
		s.restage(v)
	}
	s.erode(v.ID)
}

// Purgeable reports whether a purge may free blocks of v. The views of a volume with a mismatch are wrong, so a purge
// could free blocks that a rescue needs, or a restore of newer metadata. Such a purge only removes the deleted snapshots.
func (v Volume) Purgeable() bool { return !v.Unverified && (v.Purging || v.Mismatch == "") }

// checkHead returns an error unless the head of v is known to have the content that the state describes.
func (v Volume) checkHead() error {
	if err := v.checkVerified(); err != nil || v.Mismatch == "" {
		return err
	}

	const since = "after the backup from which the metadata was restored"
	rescue := "to read what is left, run localsnap volume rescue " + quote.Argument(v.Path)
	switch v.Mismatch {
	case Deleted:
		return refuse(BadStatus, "%s was deleted %s, so its data is gone: %s, or delete it again", v.Path, since, rescue)
	case SourceDeleted:
		return refuse(BadStatus, "the source of the clone %s was deleted %s, so the clone may read wrong data: %s", v.Path, since, rescue)
	}
	return refuse(BadStatus, "%s was rolled back %s, so it mixes two histories: %s. A new rollback then makes it usable", v.Path, since, rescue)
}

// checkOpenable is checkHead for a client, which may read a rescued head.
func (v Volume) checkOpenable(readOnly bool) error {
	switch {
	case !v.Rescued || v.Unverified:
		return v.checkHead()
	case !readOnly:
		return refuse(Unsupported, "%s is open for a rescue, and therefore read-only", v.Path)
	}
	return nil
}

// checkDone returns an error unless the snapshot is ready for use. n.Path must be set.
func (n Snapshot) checkDone() error {
	switch n.Status {
	case SnapshotDone:
		return nil
	case SnapshotError:
		return refuse(InvalidSnapshot, "snapshot %s of %s has lost its content through a change that the restored metadata lacks: "+
			"use another snapshot, or a backup", cmp.Or(n.Name, n.UUID.String()), n.Path)
	}
	return refuse(InvalidSnapshot, "snapshot %s of %s is being deleted", n.Name, n.Path)
}

// checkOpenable is checkDone for a client, which may read a rescued snapshot.
func (n Snapshot) checkOpenable() error {
	if n.Status == SnapshotError && n.Rescued {
		return nil
	}
	return cmp.Or(n.checkDone(), n.checkConfirmed())
}

// Rescue lets clients open a head with a mismatch, or the snapshot Name in error, for reading. The content may be
// wrong, so it still cannot be written, cloned or backed up.
type Rescue struct {
	User string
	Path string
	Name string // empty for the head
}

func (c Rescue) apply(s *State) (any, error) {
	if err := checkGiven(c.Name, checkSnapshot); err != nil {
		return nil, err
	}
	v, err := s.liveVolume(c.User, c.Path)
	if err := cmp.Or(err, v.checkCurrent()); err != nil {
		return nil, err
	}
	if c.Name != "" {
		return nil, c.rescueSnapshot(s)
	}

	if v.Mismatch == "" {
		return nil, refuse(BadStatus, "%s needs no rescue, because no restore of the metadata has affected its content", v.Path)
	}
	if err := v.checkOrdinary("be opened for a rescue, unlike its images"); err != nil {
		return nil, err
	}
	v.Rescued = true
	put(s, v)
	return nil, nil
}

func (c Rescue) rescueSnapshot(s *State) error {
	n, err := s.Snapshot(c.User, c.Path, c.Name)
	switch {
	case err != nil:
		return err
	case n.Status == SnapshotDone:
		return refuse(BadStatus, "snapshot %s of %s needs no rescue, because no restore of the metadata has affected its content", n.Name, n.Path)
	case n.Status != SnapshotError:
		return n.checkDone()
	}

	n.Rescued = true
	put(s, n)
	return nil
}

// MismatchedVolumes returns one page of the live volumes that have a mismatch, and their total number.
func (s *State) MismatchedVolumes(p Page) ([]Volume, int) { return s.pageOfRestored(mismatched, p) }

// KeptTrash returns one page of the volumes that stay in /RecycleBin since a restore, and their total number.
func (s *State) KeptTrash(p Page) ([]Volume, int) { return s.pageOfRestored(keptTrash, p) }

func (s *State) pageOfRestored(group string, p Page) ([]Volume, int) {
	get := func(id []byte) Volume { return s.volume(chunk.VolumeID(fromNumber(id))) }
	return page(s, byRestore, group, p, get, nil)
}

// SnapshotsInError returns one page of the named snapshots with the status SnapshotError, and their total number.
func (s *State) SnapshotsInError(p Page) ([]Snapshot, int) {
	return page(s, byRestore, inError, p, func(id []byte) Snapshot { return s.snapshot(uuid.UUID(id)) }, nil)
}
