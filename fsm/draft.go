package fsm

import (
	"cmp"
	"strings"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/internal/quote"
)

// A draft is the reservation with which one job writes to an image volume (image.go). SaveDraft turns its content into
// an image. Every other end, such as an Unreserve or its expiry, fences the writer, and then resets the head.

// maxEndedDrafts is the maximum number of drafts that one Tick ends.
const maxEndedDrafts = 1000

// Draft is the part of a reservation that makes it a draft. It is zero for all other reservations.
type Draft struct {
	Until uint64 // the expiry, on the cluster clock
	Base  string `json:",omitempty"` // the name of the image from which it has begun; empty if it has begun empty
	Keep  int    // the number of saved images that its save keeps; 0 for the volume's number
	With  string `json:",omitempty"` // one guest on each line, because a slice would make a Reservation incomparable
}

// IsDraft reports whether r is the draft of an image volume.
func (r Reservation) IsDraft() bool { return r.Draft.Until != 0 }

// BeginDraft resets an image volume to one of its images, and reserves it. Its value is the Reservation. It checks
// all that could make the save fail. Repeating the command returns the Device's existing draft.
type BeginDraft struct {
	User  string
	Time  uint64
	Path  string
	Name  string // of the image; empty for the newest, or for no content if the volume has no image
	Fresh bool   // begin without content; excludes Name

	// Size is the least size of the draft, or 0. If it is set, the command creates a missing volume.
	Size uint64
	Pool string // of a new volume

	Machine, Device, Purpose string // as in Reserve
	UUID                     uuid.UUID

	ExpiresIn uint64 // microseconds; see RenewReservation
	Clock     uint64 // the leader's reading of the cluster clock

	LocalWrites bool `json:",omitempty" since:"14,refuse"` // see localwrites.go

	// These apply to the save.
	Keep int      // the number of saved images to keep, including the new one; 0 for the volume's number (imagekeep.go)
	With []string // the guests of the new image; empty for those of the previous one
}

// SaveDraft takes a snapshot of a draft, shares it, ends the draft, and deletes old saved images. Its value is the
// new image, as a list of one Snapshot. Writer is as in CreateSnapshot. Repeating the command succeeds while that
// image exists.
type SaveDraft struct {
	User   string
	Time   uint64
	Draft  uuid.UUID // the reservation
	Writer chunk.Token

	// Uploaded declares that the cluster has all of the job's writes. A draft with LocalWrites requires it.
	Uploaded bool `json:",omitempty" since:"14,drop"`

	Untrimmed bool `json:",omitempty" since:"18,refuse"` // the draft may have the content of deleted files, so its image must have no guests
}

// RenewReservation sets the time at which a draft expires, or the disposable clone to which a reservation belongs.
// It fails with NotExist once the reservation has ended, so it cannot revive a fenced disk.
type RenewReservation struct {
	User      string
	UUID      uuid.UUID
	ExpiresIn uint64 // microseconds from now
	Clock     uint64 // the leader's reading of the cluster clock
}

func (c BeginDraft) apply(s *State) (any, error) {
	if err := c.check(s); err != nil {
		return nil, err
	}

	v, err := s.liveVolume(c.User, c.Path)
	err = cmp.Or(err, s.checkNotDeleted(v.User))
	had, _ := s.WritingDisk(v.ID)
	sameDevice := had.Machine == c.Machine && had.Device == c.Device
	if err == nil && had.IsDraft() && sameDevice {
		if had.LocalWrites != c.LocalWrites {
			return nil, refuse(Exists, "device %s of %s already has a draft of %s with a different LocalWrites: end that draft first", c.Device, c.Machine, c.Path)
		}
		return had, nil
	}
	if _, taken := load[Reservation](s, c.UUID[:]); taken {
		return nil, refuse(Exists, "another reservation has the UUID %s", c.UUID)
	}
	if _, exists := s.lookup(c.Path); !exists && c.Size != 0 {
		return c.create(s)
	}
	if err != nil {
		return nil, err
	}

	base, err := c.base(s, v)
	if err != nil {
		return nil, err
	}
	size := max(c.Size, cmp.Or(base.Size, v.Size))
	if err := cmp.Or(s.canReset(v, base), c.canSave(s, v, size)); err != nil {
		return nil, err
	}

	if newest, _ := s.NewestImage(v); c.Fresh { // so that no option makes an encrypted volume unencrypted
		v.Encrypted = v.Encrypted || newest.Encrypted
	}
	s.resetHead(&v, base)
	v.Size = size
	if showsSource := base.UUID == uuid.Nil && v.Origin != nil; showsSource {
		v.Mark = Formatting // so that the job overwrites that content, and cannot save it before
	}

	draft := c.reserve(s, v, base.Name)
	if base.UUID != uuid.Nil {
		s.recordImageUse(v.ID, c.Time)
	}
	return draft, nil
}

func (c BeginDraft) check(s *State) error {
	switch {
	case c.ExpiresIn == 0:
		return refuse(InvalidArgument, "a draft requires an expiry time")
	case c.Fresh && c.Name != "":
		return refuse(InvalidArgument, "a draft cannot both begin empty and begin with the image %.64q", c.Name)
	case c.Keep < 0 || c.Keep >= s.Settings().SnapshotLimit:
		return refuse(InvalidArgument, "a save cannot keep %d images: it keeps 1 to %d", c.Keep, s.Settings().SnapshotLimit-1)
	}

	reserve := Reserve{User: c.User, Path: c.Path, Snapshot: c.Name, Machine: c.Machine, Device: c.Device, Purpose: c.Purpose, UUID: c.UUID}
	if err := cmp.Or(reserve.check(), checkGuests(c.With)); err != nil {
		return err
	}
	if c.Size != 0 {
		return s.checkSize(c.Size)
	}
	return nil
}

// create creates a missing image volume with its first draft. The directory must belong to the user. In a directory
// that admits all users, another user could take the name first, and supply the images.
func (c BeginDraft) create(s *State) (any, error) {
	if c.Name != "" {
		return nil, refuse(NotExist, "%s does not exist", c.Path)
	}
	dir, err := s.parent(c.Path)
	if err != nil {
		return nil, err
	}
	if !owns(c.User, dir.User) {
		return nil, refuse(NotOwner, "%s does not exist, and a job creates an image volume only in a directory that belongs to %s: create one with localsnap volume mkdir", c.Path, c.User)
	}

	created, err := CreateVolume{User: c.User, Time: c.Time, Path: c.Path, Size: c.Size, Pool: c.Pool}.apply(s)
	if err != nil {
		return nil, err
	}
	v := created.(Volume)
	v.Image.On = true
	return c.reserve(s, v, ""), nil
}

// base returns the image with which the draft begins, or the zero Snapshot if it begins empty.
func (c BeginDraft) base(s *State, v Volume) (Snapshot, error) {
	switch {
	case !v.Image.On:
		return Snapshot{}, refuse(BadStatus, "%s is not an image volume, so a job cannot save to it: convert it with localsnap image enable %s", v.Path, quote.Argument(v.Path))
	case v.Move != nil:
		return Snapshot{}, refuse(BadStatus, "%s has an unfinished move, so no draft can begin: finish or cancel the move", v.Path)
	case c.Fresh:
		return Snapshot{}, nil
	case v.Image.Doubtful:
		return Snapshot{}, v.errDoubtful()
	case c.Name == "":
		newest, _ := s.NewestImage(v)
		return newest, nil
	}

	n, err := s.Snapshot(c.User, c.Path, c.Name)
	return n, cmp.Or(err, n.checkDone(), n.checkConfirmed())
}

// canSave returns an error if a draft of some size could not be saved. No other command adds a snapshot to an image
// volume during a draft, and SaveDraft checks no quota, so the result holds until the save.
func (c BeginDraft) canSave(s *State, v Volume, size uint64) error {
	if err := cmp.Or(v.checkWritable(), s.checkSnapshotLimit(v, ByUser)); err != nil {
		return err
	}
	if size <= v.Size {
		return s.checkDraftQuota(v, 0)
	}
	return cmp.Or(s.checkDraftQuota(v, size-v.Size), s.checkGrowth(v, size))
}

// checkDraftQuota is checkQuota, with advice on how to free the space of the image volume v.
func (s *State) checkDraftQuota(v Volume, more uint64) error {
	err := s.checkQuota(v.User, more)
	if !s.account(v.User).outOfSpace() || s.Format() < cleanHeadFormat {
		return err
	}

	if v.Image.Kept {
		return refuse(OverQuota, "%v. %s has no image, but keeps the content of its last one. To free that space, run localsnap volume delete %s --images --now. "+
			"A job with --save and --size then creates the volume again", err, v.Path, quote.Argument(v.Path))
	}

	discarded := "The space of a failed job becomes free by itself, so retry in a few minutes if one has just ended"
	if v.Image.Revived {
		discarded = "After a restore of the metadata, the volume keeps its unsaved content until you confirm an image and run localsnap image disable " + quote.Argument(v.Path)
	}
	if len(s.userSnapshots(v)) == 0 && !v.Image.Revived { // deleting the volume would free nothing more
		return refuse(OverQuota, "%v. %s", err, discarded)
	}
	return refuse(OverQuota, "%v. %s. Otherwise delete old images with localsnap snapshot delete, or the whole volume with localsnap volume delete %s --images --now",
		err, discarded, quote.Argument(v.Path))
}

// reserve stores v, and its new draft.
func (c BeginDraft) reserve(s *State, v Volume, base string) Reservation {
	v.Saved = uuid.Nil
	put(s, v)

	r := Reservation{
		UUID: c.UUID, Volume: v.ID, User: c.User, Owner: v.User, Machine: c.Machine, Device: c.Device, Purpose: c.Purpose, Time: c.Time,
		Exclusive: true, Formats: v.Mark == Formatting, LocalWrites: c.LocalWrites,
		Draft: Draft{Until: s.expiryTime(c.Clock, c.ExpiresIn), Base: base, Keep: s.draftKeep(c.Keep), With: strings.Join(c.With, "\n")},
	}
	put(s, r)
	return s.complete(r)
}

// DraftVolume returns the volume of a draft.
func (s *State) DraftVolume(draft uuid.UUID) (Volume, error) {
	r, err := s.Reservation(Root, draft)
	if err != nil {
		return Volume{}, err
	}
	return s.volume(r.Volume), nil
}

func (c SaveDraft) apply(s *State) (any, error) {
	id := uuid.NewSHA1(c.Draft, []byte("image"))
	if saved, err := s.SnapshotByUUID(c.User, id, ""); err == nil {
		return []Snapshot{saved}, nil
	}

	r, err := s.Reservation(c.User, c.Draft)
	if refusal, refused := err.(*Error); refused && refusal.Kind == NotExist {
		return nil, refuse(NotExist, "draft %s has ended, so its content cannot be saved: it has expired, or was discarded", c.Draft)
	}
	switch {
	case err != nil:
		return nil, err
	case !r.IsDraft():
		return nil, refuse(Unsupported, "disk %s is not a draft, so it cannot be saved", r.UUID)
	case r.LocalWrites && !c.Uploaded:
		return nil, refuse(BadStatus, "the draft of %s cannot be saved, because its job keeps its writes on %s and has not declared them uploaded: "+
			"save it there, with the version of localsnap that has started the job", r.Path, r.Machine)
	}

	v := s.volume(r.Volume)
	if err := cmp.Or(s.checkFreezable(v, id), v.checkReadable(), s.checkWriter(v, c.Writer)); err != nil {
		return nil, err
	}

	share := s.previousImage(v).InheritedShare()
	if r.Draft.With != "" {
		share = ShareSnapshot{With: strings.Split(r.Draft.With, "\n")}.addTo(Snapshot{User: v.User})
	}
	if c.Untrimmed && !share.IsZero() {
		return nil, refuse(BadStatus, "the draft of %s was not trimmed, so the guests of its image could read deleted files: repeat the job", v.Path)
	}

	v.Image.Doubtful = false
	keep := s.decideKeep(&v, r.Draft)
	image := s.addImage(v, Snapshot{UUID: id, Time: c.Time, FromDraft: true, Share: share})

	s.unreserve(r)
	s.pruneImages(v, keep)
	return []Snapshot{image}, nil
}

// previousImage returns the image of v whose guests the next one inherits, or the zero Snapshot. If all images are in
// doubt or in error, those count too, so that a restore of the metadata does not end the share.
func (s *State) previousImage(v Volume) Snapshot {
	if previous, found := s.NewestImage(v); found {
		return previous
	}
	return s.newestListedImage(v)
}

// newestListedImage returns the newest image of v, even if that is in doubt or in error, or the zero Snapshot.
func (s *State) newestListedImage(v Volume) Snapshot {
	var newest Snapshot
	for _, id := range s.uuids(bySeq, visible(v.ID)) {
		if n := s.snapshot(id); n.Status != SnapshotDeleting && n.Time >= newest.Time {
			newest = n
		}
	}
	return newest
}

func (c RenewReservation) apply(s *State) (any, error) {
	if c.ExpiresIn == 0 {
		return nil, refuse(InvalidArgument, "a renewal requires an expiry time")
	}
	r, err := s.Reservation(c.User, c.UUID)
	if err != nil {
		return nil, err
	}

	until, v := s.expiryTime(c.Clock, c.ExpiresIn), s.volume(r.Volume)
	switch {
	case r.IsDraft():
		r.Draft.Until = until
		put(s, r)
	case v.Expiry.Disposable && r.Snapshot == uuid.Nil:
		v.Expiry.At, v.Expiry.Refused = until, 0
		put(s, v)
	default:
		return nil, refuse(Unsupported, "disk %s does not expire: it is neither a draft nor a disk of a disposable clone", r.UUID)
	}
	return nil, nil
}

// endDrafts ends the drafts that have expired. The leader then fences their writers.
func (s *State) endDrafts() {
	clock := s.Clock()
	var expired []uuid.UUID
	s.scan(byDraft, "", "", func(key, id []byte) bool {
		if fromNumber(key) > clock {
			return false
		}
		expired = append(expired, uuid.UUID(id))
		return len(expired) < maxEndedDrafts
	})

	for _, id := range expired {
		draft := s.reservation(id)
		s.tryStep("end the draft of", draft.Path, func() {
			s.unreserve(draft)
			s.cleanHead(draft.Volume)
		})
	}
}
