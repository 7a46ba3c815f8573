package fsm

import (
	"cmp"
	"slices"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/internal/quote"
	"github.com/localsnap/localsnap/internal/warning"
)

// An image is a user snapshot from which jobs start. Any volume can have images. An image volume keeps its content
// only in them. Its head is the workspace of one job at a time, the draft (draft.go). After a job has failed, the head
// holds its unsaved writes until it is reset (imagehead.go). Three rules keep those writes from becoming an image:
//
//  1. Only a draft can open the head, and only SaveDraft takes a snapshot of it.
//  2. A draft, a move and the conversion to an ordinary volume first reset the head to an image.
//  3. Nothing else resizes the head or rolls it back. So the volume has no schedule, group or protection either.
//
// After a restore of the metadata, the images are in doubt (doubt.go).

// ImageState is the state of an image volume. It is zero for an ordinary volume.
type ImageState struct {
	On      bool `json:",omitempty"`
	Pending bool `json:",omitempty"` // a standby volume becomes an image volume when it is activated

	Doubtful bool `json:",omitempty"` // the metadata was restored, and the owner has confirmed nothing since
	Revived  bool `json:",omitempty"` // the head still has the content that it had at that restore

	// From format 14 on.
	Kept bool   `json:",omitempty"` // the last image was deleted, and the head has its content until the next draft
	Used uint64 `json:",omitempty"` // when a clone or a draft last began from an image, in microseconds since the epoch

	Keep int `json:",omitempty"` // the number of saved images that the last save has kept; see imagekeep.go
}

// ConvertToImages makes an idle volume an image volume. It takes a snapshot, which is the first image, and which no
// save deletes. Its value is that image, as a list of one Snapshot. For an image volume, the list is empty.
type ConvertToImages struct {
	User string
	Time uint64
	Path string
	Name string // of the snapshot; empty for a timestamp
	UUID uuid.UUID

	// AtActivation postpones the conversion of a standby volume, which updates must still write to. The user snapshots
	// that they create are its images.
	AtActivation bool `json:",omitempty"`

	Volume chunk.VolumeID `json:",omitempty" since:"15,drop"` // as in Delete
}

// ConvertFromImages makes an image volume an ordinary one, whose content is that of the newest image. Its value is
// for [WarningOf].
type ConvertFromImages struct {
	User string
	Path string

	Volume chunk.VolumeID `json:",omitempty" since:"15,drop"` // as in Delete
}

// imageEntries lists an image volume for Root and for its owner, and once more while it is in doubt.
func (v Volume) imageEntries() []indexEntry {
	if !v.Image.On || v.Trash != nil || v.Purging {
		return nil
	}

	var entries []indexEntry
	for _, users := range []string{allUsers, text(v.User)} {
		entries = append(entries, indexEntry{byImage, imageGroup(users, false), v.Path, number(v.ID)})
		if v.Image.Doubtful {
			entries = append(entries, indexEntry{byImage, imageGroup(users, true), v.Path, number(v.ID)})
		}
	}
	return entries
}

func imageGroup(users string, doubtful bool) string {
	if doubtful {
		return "d" + users
	}
	return "a" + users
}

// ImageVolumes returns one page of a user's image volumes, sorted by path, and their total number. Root sees all.
// With doubtful, it returns only those that await a confirmation.
func (s *State) ImageVolumes(user string, doubtful bool, p Page) ([]Volume, int, error) {
	if err := checkUser(user); err != nil {
		return nil, 0, err
	}

	users := text(user)
	if user == Root {
		users = allUsers
	}
	get := func(id []byte) Volume { return s.volume(chunk.VolumeID(fromNumber(id))) }
	volumes, total := page(s, byImage, imageGroup(users, doubtful), p, get, nil)
	return volumes, total, nil
}

// userSnapshots returns the user snapshots of v that are not being deleted, oldest first. The time decides the order,
// because a restore keeps the times of snapshots, but not their sequence numbers.
func (s *State) userSnapshots(v Volume) (snapshots []Snapshot) {
	for _, id := range s.uuids(bySeq, visible(v.ID)) {
		if n := indexed[Snapshot](s, id[:]); n.Status == SnapshotDone {
			n.Path = v.Path
			snapshots = append(snapshots, n)
		}
	}
	slices.SortStableFunc(snapshots, func(a, b Snapshot) int { return cmp.Compare(a.Time, b.Time) })
	return snapshots
}

// NewestImage returns the newest user snapshot of v that is not in doubt, if there is one.
func (s *State) NewestImage(v Volume) (Snapshot, bool) {
	for _, n := range slices.Backward(s.userSnapshots(v)) {
		if !n.Doubtful {
			return n, true
		}
	}
	return Snapshot{}, false
}

// isNewestImage reports whether n is the newest image of an image volume. If all images are in doubt, those count too.
func (s *State) isNewestImage(n Snapshot) bool {
	v := s.volume(n.Volume)
	return v.Image.On && s.previousImage(v).UUID == n.UUID
}

// recordImageUse records that a clone or a draft has begun from a snapshot of a volume, if that is an image volume.
func (s *State) recordImageUse(id chunk.VolumeID, now uint64) {
	if v := s.volume(id); v.Image.On && s.Format() >= 14 {
		v.Image.Used = now
		put(s, v)
	}
}

// imageFor returns the image that a job of user gets from the volume at path: the newest one for the owner, and the
// newest shared one for a guest.
func (s *State) imageFor(user, path string) (Snapshot, error) {
	v, err := s.Volume(Root, path)
	switch {
	case err != nil:
		return Snapshot{}, err
	case !owns(user, v.User):
		return s.newestShared(user, path)
	case v.Image.Doubtful:
		return Snapshot{}, v.errDoubtful()
	case v.Image.Pending:
		if restored, found := s.restoredImage(v); found {
			return restored, nil
		}
	}

	n, found := s.NewestImage(v)
	if !found {
		return n, s.errNoImage(v)
	}
	return n, nil
}

// errNoImage tells the owner of v how to give it an image.
func (s *State) errNoImage(v Volume) error {
	switch {
	case v.Image.Kept:
		return refuse(NotExist, "%s has no image, but keeps the content of its last one until a job with --save or --try-save erases it: "+
			"to use that content, run localsnap image disable %[2]s, and then localsnap image enable %[2]s", v.Path, quote.Argument(v.Path))
	case v.Image.On && s.Format() >= cleanHeadFormat:
		return refuse(NotExist, "%s has no image: save one with localsnap run --save", v.Path)
	}
	return refuse(NotExist, "%s has no image: save one with localsnap run --save, or take one with localsnap snapshot create", v.Path)
}

// checkOrdinary enforces the rules of image volumes and of local copies. action completes "it cannot".
func (v Volume) checkOrdinary(action string) error {
	if !v.Image.On {
		return v.checkNotLocal(action)
	}
	return refuse(BadStatus, "%s is an image volume, so it cannot %s: use its images, change it with localsnap run --save, or convert it with localsnap image disable %s",
		v.Path, action, quote.Argument(v.Path))
}

func (c ConvertToImages) apply(s *State) (any, error) {
	if err := cmp.Or(checkGiven(c.Name, checkSnapshot), checkUUID(c.UUID)); err != nil {
		return nil, err
	}
	v, err := s.expectedVolume(c.User, c.Path, c.Volume)
	if err != nil || v.Image.On {
		return []Snapshot{}, err
	}

	if c.AtActivation {
		if v.Restored.State != Standby {
			return nil, refuse(BadStatus, "%s is not a standby volume, so it has no activation to wait for", v.Path)
		}
		v.Image.Pending = true
		put(s, v)
		return []Snapshot{}, nil
	}

	if v.Restored.State == Standby {
		return nil, refuse(BadStatus, "%s cannot become an image volume, because it is a standby volume: fail over first", v.Path)
	}
	if err := cmp.Or(v.checkNotLocal("become an image volume"), s.checkConvertible(v), s.canAddImage(v, c.UUID, c.Name)); err != nil {
		return nil, err
	}

	v.Image, v.Expiry = ImageState{On: true}, s.noExpiry(v)
	return []Snapshot{s.addImage(v, Snapshot{UUID: c.UUID, Name: c.Name, Time: c.Time})}, nil
}

// checkConvertible returns an error if the ordinary volume v has a client, or a setting that an image volume cannot have.
func (s *State) checkConvertible(v Volume) error {
	var obstacle string
	switch {
	case v.Protection != Unprotected:
		obstacle = "it is protected"
	case v.grouped():
		obstacle = "it is in group " + v.Group
	case v.Schedule != nil:
		obstacle = "it has a schedule"
	case v.Move != nil:
		obstacle = "it has an unfinished move"
	default:
		return cmp.Or(v.checkWritable(), v.checkReadable(), v.checkInPlace(), v.checkNotFencing(), s.checkIdle(v))
	}
	return refuse(BadStatus, "%s cannot become an image volume, because %s: end that first", v.Path, obstacle)
}

// canAddImage returns an error if the state of v, a limit or a quota forbids another image. name may be empty.
func (s *State) canAddImage(v Volume, id uuid.UUID, name string) error {
	if name != "" && s.find(bySnapshot, number(v.ID), name) != nil {
		return refuse(Exists, "%s already has a snapshot %s", v.Path, name)
	}
	return cmp.Or(s.checkFreezable(v, id), s.checkSnapshotLimit(v, ByUser), s.checkQuota(v.User, 0))
}

// addImage stores v, and takes the snapshot n of it. That snapshot is the newest, even if the leader's clock is behind.
func (s *State) addImage(v Volume, n Snapshot) Snapshot {
	if older := s.userSnapshots(v); len(older) > 0 {
		n.Time = max(n.Time, older[len(older)-1].Time+1)
	}
	if n.Name == "" {
		n.Name = s.timestampName(n.Time, v)
	}
	return s.freeze(v, n)
}

func (c ConvertFromImages) apply(s *State) (any, error) {
	v, err := s.expectedVolume(c.User, c.Path, c.Volume)
	switch {
	case err != nil:
		return nil, err
	case !v.Image.On:
		v.Image.Pending = false
		put(s, v)
		return nil, nil
	case v.Move != nil:
		return nil, refuse(BadStatus, "%s has an unfinished move: finish or cancel that first", v.Path)
	}

	image, hasImage := s.NewestImage(v)
	if err := cmp.Or(v.checkConfirmed(), s.canReset(v, image)); err != nil {
		return nil, err
	}

	hasContent := hasImage || v.Image.Kept
	s.resetToNewest(&v)
	v.Image = ImageState{}
	put(s, v)

	if hasContent || s.Format() < cleanHeadFormat {
		return nil, nil
	}
	return imageWarning(warning.NoImage.With(v.Path)), nil
}

// checkPendingImages returns an error if the activation of v cannot make it an image volume, although it should.
func (s *State) checkPendingImages(v Volume) error {
	if !v.Image.Pending {
		return nil
	}
	if err := s.checkConvertible(v); err != nil || s.hasRestoredImage(v) {
		return err
	}
	return s.canAddImage(v, derive(v.Restored.Snapshot, "image", v), "")
}

// hasRestoredImage reports whether the updates of v have created its newest image. A restore over an existing volume
// can leave newer snapshots, which have the content that it has replaced.
func (s *State) hasRestoredImage(v Volume) bool {
	newest, found := s.NewestImage(v)
	return found && newest.Time <= cmp.Or(v.Restored.ImageTime, v.Restored.Time)
}

// beginImages ends the pending conversion of a volume that has just been activated.
func (s *State) beginImages(v Volume, now uint64) {
	if !v.Image.Pending {
		return
	}

	v.Image = ImageState{On: true}
	if s.hasRestoredImage(v) {
		put(s, v)
		return
	}
	restored, _ := s.restoredImage(v)
	s.addImage(v, Snapshot{UUID: derive(v.Restored.Snapshot, "image", v), Time: now, Share: restored.InheritedShare()})
}

// imageVolume checks the invariants of an image volume.
func (c *checker) imageVolume(v Volume) {
	if v.Protection != Unprotected || v.grouped() || v.Schedule != nil || v.Expiry.At != 0 {
		c.fail("image volume %d has a protection, a group, a schedule or an expiry", v.ID)
	}
	if c.count(byHead, heads(v.ID, reader))+c.count(byReservation, heads(v.ID, reader)) > 0 {
		c.fail("image volume %d has a reader", v.ID)
	}
	if r, written := c.WritingDisk(v.ID); written && !r.IsDraft() {
		c.fail("image volume %d is reserved by %s, which is not a draft", v.ID, r.UUID)
	}
	if v.Image.Kept && (v.Image.Revived || c.count(byReservation, heads(v.ID, writer)) > 0) {
		c.fail("image volume %d keeps a deleted image in a head that a draft may have changed", v.ID)
	}
}
