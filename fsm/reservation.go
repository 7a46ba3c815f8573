package fsm

import (
	"cmp"
	"fmt"
	"time"

	"github.com/google/uuid"
	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// Reservation keeps a volume's head, or a snapshot, for one disk of one machine. The disk may
// hold data that it has yet to write, and shows what it has read for as long as it likes. So
// the reservation outlives the gateway through which the disk is used, and that gateway's
// lease. The reservation ends when the disk says that it is no more ([Unreserve]), or somebody
// says that another disk takes its place ([TakeOver]). Until then nobody else writes to the
// volume, takes it back to a snapshot or deletes it. A reservation that has ended never comes
// back, as no UUID is given twice: a disk that was replaced is refused for good.
//
// A reservation that is to take the place of another can wait behind it. A virtual machine
// that moves has two disks for a while, and only whoever moves it knows when the second may
// begin: when the first was closed, or when the mover says so.
type Reservation struct {
	UUID     uuid.UUID
	Volume   chunk.VolumeID
	Snapshot uuid.UUID // nil for the head
	ReadOnly bool

	User    string // who made it
	Machine string
	Device  string // tells the disk from others of its machine
	Purpose string // says to people what the disk is for; may be empty
	Time    uint64 // of creation, microseconds since the epoch

	// Invariant: of two reservations each names the other, or neither does. A reservation that
	// another one waits for doesn't wait itself.
	After uuid.UUID `json:",omitzero"` // the one that it waits for; nil if it holds what it reserves
	Next  uuid.UUID `json:",omitzero"` // the one that waits for it

	// Doubtful: the state was revived, and another reservation may have taken the place of
	// this one since. This one holds, but can't be used before somebody says by TakeOver that
	// it is the right one.
	Doubtful bool `json:",omitempty"`

	// Whole: the disk has said that the content, which it had marked, is whole. The disk can't
	// take that back: a request to mark the content that arrives late would cost it.
	Whole bool `json:",omitempty"`

	// Formats: the disk makes a file system where the making of one was broken off. Any other
	// writer ends the mark of that, as the volume has its data from then on.
	Formats bool `json:",omitempty"`

	// Owner is the user whose volume it is; from format 5 on.
	Owner string `json:",omitempty"`

	// What follows is filled in by queries.
	Path string `json:"-"` // of the volume
	Name string `json:"-"` // of the snapshot
	Mark Mark   `json:"-"` // of the volume
}

func (r Reservation) table() string { return "reservations" }

func (r Reservation) key() []byte { return r.UUID[:] }

func (r Reservation) entries() []indexEntry {
	id := string(r.UUID[:])
	entries := []indexEntry{
		{byReservation, r.group(), string(r.Snapshot[:]) + id, id},
		{byDevice, text(r.Machine) + text(r.Device), number(r.Volume) + string(r.Snapshot[:]), id},
	}
	if r.Owner != "" {
		entries = append(entries, indexEntry{byReserved, text(r.Owner), r.group() + string(r.Snapshot[:]) + id, id})
	}
	return entries
}

// ownReservations notes whose volumes are reserved.
func (s *State) ownReservations() {
	for _, r := range all[Reservation](s) {
		r.Owner = s.volume(r.Volume).User
		put(s, r)
	}
}

const (
	waiting = "q" // a group like writer and reader
	frozen  = "s" // likewise, of those of snapshots
)

func (r Reservation) group() string {
	switch {
	case r.After != uuid.Nil:
		return heads(r.Volume, waiting)
	case r.Snapshot != uuid.Nil:
		return heads(r.Volume, frozen)
	case r.ReadOnly:
		return heads(r.Volume, reader)
	}
	return heads(r.Volume, writer)
}

// Reserve makes a reservation. A volume's head can be reserved by one disk that writes, or any
// number that read. The value of the command is the Reservation. A repetition gets the one
// that the Device has.
type Reserve struct {
	User     string
	Time     uint64
	Path     string
	Snapshot string // name; empty for the head
	ReadOnly bool
	Machine  string
	Device   string
	Purpose  string
	After    uuid.UUID // waits for this one, if set
	Mark     Mark      // what the disk goes on with: a volume that is Restoring can be reserved for that only
	UUID     uuid.UUID
}

// Unreserve ends a reservation, in favour of the one that waits for it. A reservation that
// doesn't exist has ended already.
type Unreserve struct {
	User string
	UUID uuid.UUID
}

// TakeOver has a reservation take the place of the one that it waits for. Its value is the
// Reservation.
type TakeOver struct {
	User string
	UUID uuid.UUID
}

// Claim gives a gateway what a disk has reserved, as the Attachment of that. Its value is the
// Grant. Claim is refused as NotExist for good, as Reserved for as long as the reservation
// waits, and as Occupied by attachments from before.
type Claim struct {
	Reservation uuid.UUID
	Gateway     string
	Session     uuid.UUID
}

// maxReservations bounds how many disks may read a volume's head, and how many its snapshots.
const maxReservations = 1024

// Reservation returns a reservation of something that belongs to user.
func (s *State) Reservation(user string, id uuid.UUID) (Reservation, error) {
	if err := checkUser(user); err != nil {
		return Reservation{}, err
	}
	r, ok := load[Reservation](s, id[:])
	if !ok {
		return r, refuse(NotExist, "disk %s has no reservation: it was detached, or another one has taken its place", id)
	}
	v := s.volume(r.Volume)
	if !owns(user, v.User) {
		return Reservation{}, refuse(NotOwner, "disk %s does not belong to %s", id, user)
	}
	return s.complete(r), nil
}

// complete fills in what a reservation is of, as that is at present.
func (s *State) complete(r Reservation) Reservation {
	v := s.volume(r.Volume)
	r.Path, r.Mark = v.Path, v.Mark
	if r.Snapshot != uuid.Nil {
		r.Name = s.snapshot(r.Snapshot).Name
	}
	return r
}

// ReservationFilter chooses reservations; what is left empty matches all.
type ReservationFilter struct {
	User    string // owner of what is reserved
	Path    string
	Machine string
}

// Reservations returns the reservations that match, and their total number.
func (s *State) Reservations(f ReservationFilter, p Page) ([]Reservation, int, error) {
	err := cmp.Or(checkGiven(f.User, checkUser), checkGiven(f.Path, checkPath), checkGiven(f.Machine, checkName))
	if err != nil {
		return nil, 0, err
	}
	index, group := byReservation, ""
	match := func(r *Reservation) bool {
		return (f.Machine == "" || r.Machine == f.Machine) && (f.User == "" || s.volume(r.Volume).User == f.User)
	}
	if f.Path != "" {
		v, err := s.Volume(Root, f.Path)
		if err != nil {
			return []Reservation{}, 0, nil
		}
		group = number(v.ID)
	} else if f.User != "" && s.Format() >= 5 {
		index, group = byReserved, text(f.User)
		if f.Machine == "" {
			match = nil
		}
	}
	get := func(id []byte) Reservation { r, _ := load[Reservation](s, id); return r }
	found, total := page(s, index, group, p, get, match)
	for i := range found {
		found[i] = s.complete(found[i])
	}
	return found, total, nil
}

// reservation returns a reservation that must exist, as something refers to it.
func (s *State) reservation(id uuid.UUID) Reservation {
	r, ok := load[Reservation](s, id[:])
	if !ok {
		must(refuse(NotExist, "reservation %s does not exist", id))
	}
	return s.complete(r)
}

// Claimable refuses what a Claim of a reservation would be refused.
func (s *State) Claimable(id uuid.UUID) (Reservation, error) {
	r, err := s.Reservation(Root, id)
	switch {
	case err != nil:
		return r, err
	case r.After != uuid.Nil:
		return r, refuse(Reserved, "disk %s waits for the one whose place it is to take: %s", id, s.reservation(r.After))
	case r.Doubtful:
		return r, refuse(Reserved, "the metadata were restored, and may have forgotten who took the place of disk %s: nobody has said that it is the right one", id)
	case r.Snapshot != uuid.Nil:
		return r, nil
	}
	return r, s.vacant(s.volume(r.Volume), r.ReadOnly)
}

// String says to people whose a reservation is, and since when.
func (r Reservation) String() string {
	purpose := ""
	if r.Purpose != "" {
		purpose = " for " + r.Purpose
	}
	since := time.UnixMicro(int64(r.Time)).UTC().Format("2006-01-02 15:04:05 UTC")
	return fmt.Sprintf("disk %s of %s on %s%s, since %s", r.UUID, r.User, r.Machine, purpose, since)
}

// Ended reports whether an attachment has outlived the reservation that it is for.
func (s *State) Ended(a Attachment) bool {
	return a.Reservation != uuid.Nil && s.bucket(Reservation{}.table()).Get(a.Reservation[:]) == nil
}

// unreserved refuses what a reservation forbids: to write to a volume's head, or only to
// read that.
func (s *State) unreserved(v Volume, readOnly bool) error {
	r, ok := s.reserved(v.ID, writer)
	if !ok && !readOnly {
		r, ok = s.reserved(v.ID, reader)
	}
	if ok {
		return s.taken(v.Path, r)
	}
	return nil
}

// reserved returns the first reservation of a volume that is as writer, reader or frozen.
func (s *State) reserved(id chunk.VolumeID, as string) (r Reservation, ok bool) {
	s.scan(byReservation, heads(id, as), "", func(_, value []byte) bool {
		r, ok = s.reservation(uuid.UUID(value)), true
		return false
	})
	return r, ok
}

// snapshotReserved returns a reservation of a snapshot, if there is one.
func (s *State) snapshotReserved(n Snapshot) (r Reservation, ok bool) {
	s.scan(byReservation, heads(n.Volume, frozen), string(n.UUID[:]), func(_, value []byte) bool {
		r = s.reservation(uuid.UUID(value))
		ok = r.Snapshot == n.UUID
		return false
	})
	return r, ok
}

func (s *State) taken(what string, r Reservation) error {
	if s.volume(r.Volume).Mark == Restoring {
		return refuse(Reserved, "%s is reserved for %s: repeat that there, or give it up: localsnap reservation delete disk:%s", what, r, r.UUID)
	}
	return refuse(Reserved, "%s is reserved for %s: detach it there, or take it over with localsnap attach --take-over", what, r)
}

func (c Reserve) apply(s *State) (any, error) {
	if err := c.check(); err != nil {
		return nil, err
	}
	v, err := s.liveVolume(c.User, c.Path)
	if err != nil {
		return nil, err
	}
	r := Reservation{
		UUID: c.UUID, Volume: v.ID, ReadOnly: c.ReadOnly || c.Snapshot != "",
		User: c.User, Machine: c.Machine, Device: c.Device, Purpose: c.Purpose, Time: c.Time, After: c.After,
		Formats: c.Mark == Formatting,
	}
	if s.Format() >= 5 {
		r.Owner = v.User
	}
	if c.Snapshot != "" {
		n, err := s.Snapshot(c.User, c.Path, c.Snapshot)
		if err != nil {
			return nil, err
		}
		r.Snapshot = n.UUID
	}
	if id := s.find(byDevice, text(r.Machine)+text(r.Device), number(r.Volume)+string(r.Snapshot[:])); id != nil {
		if had := s.reservation(uuid.UUID(id)); had.ReadOnly == r.ReadOnly {
			return had, nil
		}
		return nil, refuse(Exists, "device %s of %s has %s already, but not as now asked for", c.Device, c.Machine, c.Path)
	}
	if err := s.canReserve(c, v, r); err != nil {
		return nil, err
	}
	if r.After != uuid.Nil {
		before := s.reservation(r.After)
		before.Next = r.UUID
		put(s, before)
	}
	put(s, r)
	return s.complete(r), nil
}

func (c Reserve) check() error {
	err := cmp.Or(checkUser(c.User), checkPath(c.Path), checkGiven(c.Snapshot, checkSnapshot),
		checkName(c.Machine), checkName(c.Device), checkGiven(c.Purpose, checkName), c.Mark.check(), checkUUID(c.UUID))
	if err == nil && c.Mark != "" && (c.ReadOnly || c.Snapshot != "") {
		err = refuse(InvalidArgument, "%s is to be %s, which takes a disk that writes", c.Path, c.Mark)
	}
	return err
}

// canReserve refuses a new reservation that the state forbids.
func (s *State) canReserve(c Reserve, v Volume, r Reservation) error {
	if _, ok := load[Reservation](s, r.key()); ok {
		return refuse(Exists, "another reservation has the UUID %s", r.UUID)
	}
	if r.Snapshot == uuid.Nil && v.Mark == Restoring && c.Mark != Restoring {
		return v.unfinished()
	}
	if s.count(byReservation, r.group()) >= maxReservations {
		return refuse(Occupied, "%s is reserved for %d disks in this way, which is the limit", c.Path, maxReservations)
	}
	if r.After != uuid.Nil {
		return s.canWait(c, r)
	}
	if r.Snapshot != uuid.Nil {
		if s.snapshot(r.Snapshot).Status != SnapshotDone {
			return refuse(InvalidSnapshot, "snapshot %s of %s is being deleted", c.Snapshot, c.Path)
		}
		return nil
	}
	if !r.ReadOnly && v.ReadOnly {
		return refuse(Unsupported, "%s can only be read", c.Path)
	}
	return cmp.Or(s.unreserved(v, r.ReadOnly), s.vacant(v, r.ReadOnly))
}

// canWait refuses a reservation that can't wait for the one that it names. The one that waits
// must be for the same, in the same way, so that it can take the other's place whenever it is
// told to.
func (s *State) canWait(c Reserve, r Reservation) error {
	before, err := s.Reservation(c.User, r.After)
	switch {
	case err != nil:
		return err
	case before.Volume != r.Volume || before.Snapshot != r.Snapshot || before.ReadOnly != r.ReadOnly:
		return refuse(Unsupported, "disk %s is not of what is now asked for, or only reads that: its place can't be taken", before.UUID)
	case before.After != uuid.Nil:
		return refuse(BadStatus, "disk %s waits itself", before.UUID)
	case before.Next != uuid.Nil:
		return refuse(Reserved, "another one waits already: %s", s.reservation(before.Next))
	}
	return nil
}

func (c Unreserve) apply(s *State) (any, error) {
	r, err := s.Reservation(c.User, c.UUID)
	if e, refused := err.(*Error); refused && e.Kind == NotExist {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	s.unreserve(r)
	return nil, nil
}

// unreserve ends a reservation. The one that waits for it has what it had.
func (s *State) unreserve(r Reservation) {
	remove(s, r)
	if r.After != uuid.Nil {
		before := s.reservation(r.After)
		before.Next = uuid.Nil
		put(s, before)
	}
	if r.Next != uuid.Nil {
		next := s.reservation(r.Next)
		next.After = uuid.Nil
		put(s, next)
	}
}

func (c TakeOver) apply(s *State) (any, error) {
	r, err := s.Reservation(c.User, c.UUID)
	if err != nil {
		return nil, err
	}
	if r.After != uuid.Nil {
		s.unreserve(s.reservation(r.After))
		r.After = uuid.Nil
	}
	r.Doubtful = false
	put(s, r)
	return r, nil
}

func (c Claim) apply(s *State) (any, error) {
	r, err := s.Claimable(c.Reservation)
	if err != nil {
		return nil, err
	}
	a := Attachment{
		Volume: r.Volume, Snapshot: r.Snapshot, ReadOnly: r.ReadOnly,
		Gateway: c.Gateway, Session: c.Session, Reservation: r.UUID,
	}
	s.use(s.volume(r.Volume), r.ReadOnly, r.Formats)
	return s.admit(a), nil
}
