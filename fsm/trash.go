package fsm

import (
	"cmp"
	"fmt"
	"math"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/internal/phrase"
)

// Trash describes a volume in /RecycleBin.
type Trash struct {
	Time uint64 // deletion time; see State.Time
	Path string // path before the deletion
	Task *Task  // the clone task, if it was unfinished

	// Extra is the microseconds that it stays beyond Settings.Retention, by the recycle time at its deletion.
	Extra uint64 `json:",omitempty"`
	// Lingers is set once it counts toward its owner's quota again; see linger.go.
	Lingers bool `json:",omitempty"`
	// Condemned is set if its purge waits for that of its clones; see condemned.go.
	Condemned bool `json:",omitempty"`
	// Kept is set by a restore of the metadata. The lost history may have restored the volume, so it does not expire.
	// The deleted source of such a clone gets it too; see trashedsource.go.
	Kept bool `json:",omitempty"`
}

// expiryStart returns the time from which the volume stays for Settings.Retention.
func (t Trash) expiryStart() uint64 {
	if t.Kept {
		return math.MaxInt64
	}
	return t.Time + t.Extra
}

// TimeLeft returns the microseconds of the cluster clock until a deleted volume is purged. t must not be Kept.
func (s *State) TimeLeft(t Trash, wall uint64) uint64 {
	end := t.expiryStart() + s.Settings().Retention
	return end - min(end, s.Time(wall, s.Clock()))
}

// Delete moves a volume to /RecycleBin, or removes an empty directory. If Settings.TimeInTrash is 0
// or the volume is already in /RecycleBin, Delete starts purging it. Deleting a missing path
// succeeds.
type Delete struct {
	User  string
	Time  uint64 // microseconds since the epoch
	Path  string
	Clock uint64 `json:",omitempty" since:"3,drop"` // the leader's reading of the cluster clock

	// Deferred makes the command succeed for a volume that has snapshots or unflattened clones. The
	// volume is then deleted by the first Tick after the last of them is gone.
	Deferred bool `json:",omitempty" since:"6,drop"`

	// Volume, if set, is the FirstID of the volume that the caller expects at Path. Delete rejects any other.
	Volume chunk.VolumeID `json:",omitempty" since:"10,drop"`

	// Permanent bypasses /RecycleBin. It requires Volume, so that a repeated command cannot destroy another one.
	Permanent bool `json:",omitempty" since:"11,refuse"`

	// Images also deletes the images of an image volume. It has no effect on any other volume.
	Images bool `json:",omitempty" since:"14,refuse"`

	// Note is recorded if the command succeeds, which saves a second log entry.
	Note *RecordEvents `json:",omitempty" since:"11,drop"`
}

// RestoreFile moves a volume from /RecycleBin back to its original path, or cancels a deferred
// deletion. It removes the volume's expiry. Its value is the Volume, or an Adoption.
type RestoreFile struct {
	User string
	Path string // in /RecycleBin
	Time uint64 `json:",omitempty" since:"11,drop"` // microseconds since the epoch, for an event
}

// ExpireTrash starts purging up to 1,000 volumes whose deletion time plus Trash.Extra is at or before
// a given time, oldest first. Its value is their number, an int. From format 15 on, it first continues the work of
// [State.TrashIsBehind], and stops earlier if that or the volumes' snapshots use up its budget. From format 18 on,
// it sets Trash.Kept instead for the source of a clone that does not expire.
type ExpireTrash struct {
	Before uint64 // microseconds since the epoch
	Clock  uint64 `json:",omitempty" since:"3,drop"` // the same cutoff on the cluster clock
}

// maxExpired is the maximum number of volumes that one ExpireTrash purges.
const maxExpired = 1000

// OldestTrash returns the earliest deletion time plus Trash.Extra in /RecycleBin (see [State.Time]), or
// false if the recycle bin is empty.
func (s *State) OldestTrash() (time uint64, ok bool) {
	s.scan(byTrash, "", "", func(key, _ []byte) bool {
		time, ok = fromNumber(key), true
		return false
	})
	return time, ok
}

// Trashed returns the volumes in /RecycleBin, in the order of their expiry.
func (s *State) Trashed() (ids []chunk.VolumeID) {
	s.scan(byTrash, "", "", func(key, _ []byte) bool {
		ids = append(ids, chunk.VolumeID(fromNumber(key[8:])))
		return true
	})
	return ids
}

func (c Delete) apply(s *State) (any, error) {
	note := s.noteUnlessRoutine(c.Note, c.Path)
	if c.Deferred && s.Format() >= 12 {
		if v, _ := s.Volume(Root, c.Path); v.Deleting { // an earlier request has deleted it
			note = nil
		}
	}
	return nil, s.noteSuccess(note, c.delete(s))
}

func (c Delete) check() error {
	switch {
	case c.Permanent && c.Volume == 0:
		return refuse(InvalidArgument, "a permanent deletion requires the ID of the volume")
	case c.Permanent && c.Deferred:
		return refuse(InvalidArgument, "a deletion cannot be both permanent and deferred")
	case c.Images && c.Deferred:
		return refuse(InvalidArgument, "a deletion that includes the images cannot be deferred")
	}
	return cmp.Or(checkUser(c.User), checkPath(c.Path))
}

func (c Delete) delete(s *State) error {
	if err := c.check(); err != nil {
		return err
	}
	if _, ok := s.lookup(c.Path); !ok {
		return nil
	}
	f, err := s.File(c.User, c.Path)
	if err != nil {
		return err
	}
	expected := c.Volume == 0 || f.Volume != nil && f.Volume.FirstID() == c.Volume
	if !expected {
		return errReplaced(c.Path)
	}
	if f.Directory != nil {
		return f.Directory.delete(s)
	}

	repeated := c.Deferred && f.Volume.Deleting
	if repeated && s.awaitsClones(*f.Volume) {
		return nil
	}

	if c.includesImages(*f.Volume) {
		if err := s.checkDiscardWithImages(*f.Volume); err != nil {
			return err
		}
		s.discardImages(*f.Volume)
	}

	err = s.atomically(func() error { return s.discard(s.volume(f.Volume.ID), s.Time(c.Time, max(s.Clock(), c.Clock))) })
	if e, ok := err.(*Error); ok && e.Kind == UnderSnapshot && c.Deferred {
		return s.deferDelete(*f.Volume)
	}
	if permanent := c.Permanent || f.Volume.Expiry.Private; err == nil && permanent {
		s.purgeDiscarded(f.Volume.ID)
	}
	return err
}

// purgeDiscarded ends the time in /RecycleBin of a volume that has just been discarded.
func (s *State) purgeDiscarded(id chunk.VolumeID) {
	if v := s.volume(id); !v.Purging {
		s.startPurge(v)
	}
}

// unlisted returns the hidden and system snapshots of v, which do not prevent its deletion by themselves.
func (s *State) unlisted(v Volume) []uuid.UUID {
	return append(s.uuids(bySeq, hidden(v.ID)), s.uuids(bySeq, made(v.ID))...)
}

// checkDiscard returns the reason why a live volume cannot be deleted, or nil.
func (s *State) checkDiscard(v Volume) error {
	if err := v.checkUnprotected("deleted"); err != nil {
		return err
	}
	if s.count(bySeq, visible(v.ID)) > 0 {
		return refuse(UnderSnapshot, "%s has snapshots%s", v.Path, s.alsoInUse(v))
	}
	return s.checkUnused(v, s.unlisted(v))
}

// checkUnused returns an error if v has a client, or if one of the given snapshots of v has a client or a clone that must stay.
func (s *State) checkUnused(v Volume, snapshots []uuid.UUID) error {
	if guests := s.guestClones(v.User, snapshots...); guests.exist() {
		return refuse(UnderSnapshot, "%s cannot be deleted yet: %s", v.Path, guests.explain(v.Path))
	}
	for _, id := range snapshots {
		if s.count(byParent, children(id, true)) > 0 {
			return refuse(UnderSnapshot, "%s%s%s", v.Path, phrase.HasClones, s.alsoInUse(v))
		}
	}
	return cmp.Or(s.checkIdle(v), s.checkSnapshotsIdle(v, snapshots))
}

// alsoInUse returns the end of a refusal whose code, for compatibility, names the snapshots before the clients.
func (s *State) alsoInUse(v Volume) string {
	if s.checkUnreserved(v, false) != nil || len(s.Holders(v.ID)) > 0 {
		return phrase.AlsoInUse
	}
	return ""
}

// discard moves a volume to /RecycleBin, or starts purging it.
func (s *State) discard(v Volume, time uint64) error {
	if v.Trash != nil {
		s.startPurge(v)
		return nil
	}
	if err := s.checkDiscard(v); err != nil {
		return err
	}

	settings := s.Settings()
	if settings.TimeInTrash() == 0 || s.Format() < trashedSourceFormat {
		s.purgeDependents(v)
	}
	v = s.volume(v.ID)
	v.Deleting = false
	trash := &Trash{Time: time, Path: v.Path, Task: s.takeUnfinished(v), Extra: settings.TimeInTrash() - settings.Retention}
	trash.Condemned = settings.TimeInTrash() == 0
	if trash.Condemned && !s.awaitsCondemned(v.ID) {
		s.startPurge(v)
		return nil
	}
	_, name := split(v.Path)
	v.Path, v.Trash = join(RecycleBin, TrashName(name, v.FirstID())), trash
	trash.Lingers = s.Format() >= 10 && s.lingers(trash) // only if Retention is 0
	put(s, v)
	return nil
}

// checkSnapshotsIdle returns an error if a snapshot of v is reserved, or one of snapshots is
// attached.
func (s *State) checkSnapshotsIdle(v Volume, snapshots []uuid.UUID) error {
	if r, ok := s.reserved(v.ID, frozen); ok {
		return s.reservedError("snapshot "+r.Name+" of "+v.Path, r)
	}
	for _, id := range snapshots {
		if s.count(byReader, string(id[:])) > 0 {
			return refuse(Occupied, "snapshot %s of %s is attached", s.snapshot(id).Name, v.Path)
		}
	}
	return nil
}

func (v Volume) checkNotFlattening() error {
	if v.Flattening {
		return refuse(Occupied, "%s is being flattened", v.Path)
	}
	return nil
}

// checkIdle returns an error if v is attached, reserved or being flattened.
func (s *State) checkIdle(v Volume) error {
	if err := v.checkNotFlattening(); err != nil {
		return err
	}
	if err := s.checkUnreserved(v, false); err != nil {
		return err
	}
	if s.count(byHead, heads(v.ID, writer))+s.count(byHead, heads(v.ID, reader)) > 0 {
		return refuse(Occupied, "%s is attached", v.Path)
	}
	return nil
}

// TrashName returns the name of a volume in /RecycleBin: <name>-<id>, with the name truncated to
// fit the length limit.
func TrashName(name string, id chunk.VolumeID) string {
	suffix := fmt.Sprintf("-%d", id)
	end := min(len(name), maxName-len(suffix))
	for end < len(name) && !utf8.RuneStart(name[end]) {
		end--
	}
	return name[:end] + suffix
}

// startPurge marks a volume for purging. It removes the volume's path, schedule and system
// snapshots, and releases its parent. Its deleted clones come first. If some of those must wait for a later command,
// the volume stays in /RecycleBin, and only becomes condemned itself.
func (s *State) startPurge(v Volume) {
	undecided := v.Trash != nil && !v.Trash.Condemned
	if undecided && s.Format() >= trashedSourceFormat {
		s.purgeDependents(v)
		v = s.volume(v.ID)
	}
	if s.awaitsCondemned(v.ID) {
		v.Trash.Condemned = true
		put(s, v)
		return
	}

	v = s.endMove(v)
	s.recordDeletion(v)
	parent := v.Parent
	for _, id := range s.uuids(bySeq, made(v.ID)) {
		remove(s, Snapshot{UUID: id})
	}
	v.Path, v.Trash, v.Parent, v.Recovered, v.Saved, v.Schedule = "", nil, uuid.Nil, uuid.Nil, uuid.Nil, nil
	v.Purging = true
	s.addGarbage(&v, allLayers)
	put(s, v)
	s.leaveParent(parent)
}

func (c RestoreFile) apply(s *State) (any, error) {
	if err := cmp.Or(checkUser(c.User), checkPath(c.Path)); err != nil {
		return nil, err
	}
	if v, ok := s.restored(c.User, c.Path); ok {
		return v, nil
	}
	v, err := s.Volume(c.User, c.Path)
	if err != nil {
		return nil, err
	}
	if v.Deleting {
		v.Deleting = false
		s.rejoin(&v)
		return s.keepRestored(v, c.Time), nil
	}
	if v.Trash == nil {
		return nil, refuse(BadStatus, "%s is not deleted", c.Path)
	}
	if s.condemned(v) {
		return nil, refuse(NotExist, "%s is being purged, so it cannot be restored", c.Path)
	}
	if err := s.checkSourceRestored(c.User, v); err != nil {
		return nil, err
	}
	dir, err := s.parent(v.Trash.Path)
	if err != nil {
		return nil, err
	}
	if err := dir.admits(c.User); err != nil {
		return nil, err
	}
	if _, ok := s.lookup(v.Trash.Path); ok {
		return nil, refuse(Exists, "%s is in use, so %s cannot be restored there: rename or delete it first", v.Trash.Path, c.Path)
	}
	check := s.checkSizeQuota
	if s.Format() < 6 {
		check = s.checkQuota
	}
	counted := v.Trash.Lingers || s.Format() < trashBudgetFormat && s.lingers(v.Trash)
	if err := check(v.User, v.Size); err != nil && !counted {
		return nil, err
	}
	trash := *v.Trash
	v.Trash = nil
	s.rejoin(&v)
	v = s.move(v, trash.Path)
	if trash.Task != nil {
		put(s, s.staged(*trash.Task))
	}
	return s.keepRestored(v, c.Time), nil
}

// restored detects a repeated command: it returns the volume that was already restored from path.
func (s *State) restored(user, path string) (Volume, bool) {
	dir, name := split(path)
	id, err := strconv.ParseUint(name[strings.LastIndexByte(name, '-')+1:], 10, 64)
	if dir != RecycleBin || err != nil {
		return Volume{}, false
	}
	v, err := s.VolumeByFirstID(chunk.VolumeID(id))
	if err != nil || v.Purging || v.IsTarget() {
		return Volume{}, false
	}
	return s.moved(user, path, v.Path)
}

func (c ExpireTrash) apply(s *State) (any, error) {
	s.tryStep("purge", "the condemned clones", func() { s.purgeCondemned("") })
	if s.Format() >= trashBudgetFormat {
		s.tryStep("mark", "the lingering volumes", s.markLingering)
	}

	before := s.Time(c.Before, c.Clock)
	var expired []chunk.VolumeID
	s.scan(byTrash, "", "", func(key, _ []byte) bool {
		if fromNumber(key) > before {
			return false
		}
		expired = append(expired, chunk.VolumeID(fromNumber(key[8:])))
		return len(expired) < maxExpired
	})

	for i, id := range expired {
		if s.trashBudget().exhausted() {
			return i, nil
		}
		done := s.tryStep("purge volume", fmt.Sprint(id), func() {
			if !s.keepForClones(id) {
				s.purgeFromTrash(id)
			}
		})
		if !done {
			s.postponePurge(id, before)
		}
	}
	return len(expired), nil
}

// purgeRetry is the time after which ExpireTrash tries a refused volume again, in microseconds.
const purgeRetry = 60 * 1_000_000

// postponePurge moves the expiry of a deleted volume past a cutoff. Otherwise the volume would stay due, ahead of all others.
func (s *State) postponePurge(id chunk.VolumeID, cutoff uint64) {
	if v := s.volume(id); v.Trash != nil {
		v.Trash.Extra = cutoff + purgeRetry - v.Trash.Time
		put(s, v)
	}
}
