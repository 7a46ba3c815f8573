package fsm

import (
	"cmp"
	"fmt"
	"time"

	"github.com/google/uuid"
	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// Reservation reserves a volume's head, or a snapshot, for one disk of one machine. The disk may
// cache dirty data, and may serve cached reads indefinitely. A reservation therefore outlives the
// gateway that serves the disk, and that gateway's lease. It ends when the disk is detached
// ([Unreserve]) or the user replaces the disk with another ([TakeOver]). Until then no other client
// can write to the volume, roll it back or delete it. UUIDs are never reused, so a replaced disk is
// fenced permanently.
//
// A reservation can wait to replace another: its disk starts when the first is closed, or at a
// takeover. Two reservations can also share a volume during a live migration (see [Pair]).
type Reservation struct {
	UUID     uuid.UUID
	Volume   chunk.VolumeID
	Snapshot uuid.UUID // uuid.Nil for the head
	ReadOnly bool

	User    string // creator
	Machine string
	Device  string // distinguishes the disks of one machine
	Purpose string // optional description for users
	Time    uint64 // creation time in microseconds since the epoch

	// Invariant: a.After is b exactly if b.Next is a, and no reservation has both fields set.
	After uuid.UUID `json:",omitzero"` // the reservation that this one waits for; uuid.Nil if it is active
	Next  uuid.UUID `json:",omitzero"` // the reservation that waits for this one

	// From format 7 on. See pair.go and key.go.
	Peer      uuid.UUID `json:",omitzero"`  // the reservation that this one is paired with
	Handovers uint64    `json:",omitempty"` // its claims since the pair was formed
	Session   uuid.UUID `json:",omitzero"`  // the gateway process that claimed it last, from its first pair or move on
	Gateway   string    `json:",omitempty"` // the name of that gateway
	Key       uuid.UUID `json:",omitzero"`
	Parked    bool      `json:",omitempty"` // it only retains its Key and volume for a stopped virtual machine

	// From format 12 on. See connection.go.
	Connection uint64 `json:",omitempty"` // the highest number that the client has given a connection
	Ticket     uint64 `json:",omitempty"` // the highest ticket that has been served

	// From format 13 on.
	Exclusive bool  `json:",omitempty"` // see Reserve
	Draft     Draft `json:",omitzero"`

	LocalWrites bool `json:",omitempty"` // see localwrites.go; from format 14 on

	// Doubtful is set when the state is revived, because another reservation may have replaced this
	// one in the lost history. The reservation still excludes others, but cannot be used until a
	// TakeOver confirms it.
	Doubtful bool `json:",omitempty"`

	// Whole is set once the disk has cleared the volume's Mark. The disk cannot set a mark again,
	// because a delayed request to do so would cause the content to be overwritten.
	Whole bool `json:",omitempty"`

	// Formats is set if the disk creates a file system, or restarts an interrupted attempt. Any
	// other writer clears the Formatting mark, because the volume then holds that writer's data.
	Formats bool `json:",omitempty"`

	// Restores is set if the disk was reserved with the mark Restoring, from format 16 on. See encryption.go.
	Restores bool `json:",omitempty"`

	// Owner is the owner of the volume, from format 5 on.
	Owner string `json:",omitempty"`

	// The remaining fields are set by queries.
	Path      string `json:"-"` // of the volume
	Name      string `json:"-"` // of the snapshot
	Mark      Mark   `json:"-"` // of the volume
	Encrypted bool   `json:"-"` // of the volume or snapshot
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
	if r.Key != uuid.Nil {
		entries = append(entries, indexEntry{byKey, string(r.Key[:]), id, id})
	}
	if r.IsDraft() {
		entries = append(entries, indexEntry{byDraft, "", number(r.Draft.Until) + id, id})
	}
	if id < string(r.Peer[:]) {
		entries = append(entries, indexEntry{byPair, "", number(r.Volume), id})
	}
	return entries
}

// ownReservations sets the Owner of all reservations during the upgrade to format 5.
func (s *State) ownReservations() {
	for _, r := range all[Reservation](s) {
		r.Owner = s.volume(r.Volume).User
		put(s, r)
	}
}

const (
	waiting = "q" // mode of waiting reservations, beside writer and reader
	frozen  = "s" // mode of reservations of snapshots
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

// Reserve creates a reservation. A volume's head can be reserved by one writing disk, a pair of
// them, or any number of reading disks. The command's value is the Reservation. Repeating the
// command returns the Device's existing reservation.
type Reserve struct {
	User     string
	Time     uint64
	Path     string
	Snapshot string // name; empty for the head
	ReadOnly bool
	Machine  string
	Device   string
	Purpose  string
	After    uuid.UUID // optional: the reservation to wait for
	Mark     Mark      // the operation that the disk performs; must be Restoring for a volume with that mark
	UUID     uuid.UUID

	With uuid.UUID `json:",omitzero" since:"7,refuse"` // instead of After: the reservation to pair with
	Key  uuid.UUID `json:",omitzero" since:"7,refuse"` // the first reservation of a key is parked

	// Exclusive forbids that another disk ever waits for this one or is paired with it. So the disk is the volume's only
	// writer for as long as the reservation lasts, and its client may cache what it reads.
	Exclusive bool `json:",omitempty" since:"13,refuse"`
}

// Unreserve ends a reservation and activates the one that waits for it, if any. Ending a missing
// reservation succeeds.
type Unreserve struct {
	User string
	UUID uuid.UUID

	// If Park is set, the last reservation of a key is replaced by a parked one with that UUID.
	Park uuid.UUID `json:",omitzero" since:"7,drop"`
	Time uint64    `json:",omitempty" since:"7,drop"`
}

// TakeOver activates a reservation by ending the one that it waits for. It also ends the peer of
// either. Its value is the Reservation.
type TakeOver struct {
	User string
	UUID uuid.UUID
}

// Claim attaches the target of a reservation to a gateway. Its value is the Grant. It fails with
// NotExist, which is permanent, with Reserved while the reservation is waiting, and with Occupied
// while earlier attachments remain.
type Claim struct {
	Reservation uuid.UUID
	Gateway     string
	Session     uuid.UUID

	// Again is set by a connection that has yielded. The command is Stale if another gateway process
	// has served the disk since, because the client has then abandoned that connection's requests.
	Again bool `json:",omitempty" since:"7,drop"`

	// The command is Stale if these belong to an outdated connection. A [Supersede] must precede a new number.
	Connection uint64 `json:",omitempty" since:"12,refuse"`
	Ticket     uint64 `json:",omitempty" since:"12,drop"`
}

// maxReservations is the maximum number of reservations per volume in each mode.
const maxReservations = 1024

// Reservation returns a reservation. Its volume must belong to user.
func (s *State) Reservation(user string, id uuid.UUID) (Reservation, error) {
	if err := checkUser(user); err != nil {
		return Reservation{}, err
	}
	r, ok := load[Reservation](s, id[:])
	if !ok {
		return r, refuse(NotExist, "disk %s has no reservation: it was detached or replaced by another disk", id)
	}
	v := s.volume(r.Volume)
	if !owns(user, v.User) {
		return Reservation{}, refuse(NotOwner, "disk %s does not belong to %s", id, user)
	}
	return s.complete(r), nil
}

// complete sets the fields of r that are not stored.
func (s *State) complete(r Reservation) Reservation {
	v := s.volume(r.Volume)
	r.Path, r.Mark, r.Encrypted = v.Path, v.Mark, v.Encrypted
	if r.Snapshot != uuid.Nil {
		n := s.snapshot(r.Snapshot)
		r.Name, r.Encrypted = n.Name, n.Encrypted
	}
	return r
}

// ReservationFilter selects reservations. Zero fields match all.
type ReservationFilter struct {
	User    string // owner of the volume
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
		if r.Machine == "" { // a step of a move
			return false
		}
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
	get := func(id []byte) Reservation { return indexed[Reservation](s, id) }
	found, total := page(s, index, group, p, get, match)
	for i := range found {
		found[i] = s.complete(found[i])
	}
	return found, total, nil
}

// reservation returns a reservation that another record refers to. It panics if the reservation is
// missing.
func (s *State) reservation(id uuid.UUID) Reservation {
	r, ok := load[Reservation](s, id[:])
	if !ok {
		panic(damagef("reservation %s does not exist", id))
	}
	return s.complete(r)
}

// Claimable returns a reservation, and the error that a Claim of it would return.
func (s *State) Claimable(id uuid.UUID) (Reservation, error) {
	r, err := s.Reservation(Root, id)
	switch {
	case err != nil:
		return r, err
	case r.After != uuid.Nil:
		return r, refuse(Reserved, "disk %s is waiting to replace %s", id, s.reservation(r.After))
	case r.Doubtful:
		return r, refuse(Reserved, "the metadata was restored, and disk %s may have been replaced since: confirm it with a takeover", id)
	}
	v := s.volume(r.Volume)
	if err := cmp.Or(v.checkInPlace(), s.checkOwnerRemains(v, r)); err != nil {
		return r, err
	}
	if r.Snapshot != uuid.Nil {
		return r, s.snapshot(r.Snapshot).checkOpenable()
	}
	return r, cmp.Or(v.checkOpenable(r.ReadOnly), s.checkVacant(v, r.ReadOnly))
}

// String describes the holder and age of a reservation to users.
func (r Reservation) String() string {
	purpose := ""
	if r.Purpose != "" {
		purpose = " for " + r.Purpose
	}
	since := time.UnixMicro(int64(r.Time)).UTC().Format("2006-01-02 15:04:05 UTC")
	return fmt.Sprintf("disk %s of %s on %s%s, since %s", r.UUID, r.User, r.Machine, purpose, since)
}

// Ended reports whether an attachment was revoked, or has outlived its reservation, its connection, or the data that it saw.
func (s *State) Ended(a Attachment) bool {
	return a.Revoked || s.reservationMovedOn(a) || s.predatesLoss(a)
}

// checkUnreserved returns an error if a reservation of v's head conflicts with access in the given
// mode.
func (s *State) checkUnreserved(v Volume, readOnly bool) error {
	r, ok := s.reserved(v.ID, writer)
	if !ok && !readOnly {
		r, ok = s.reserved(v.ID, reader)
	}
	if ok {
		return s.reservedError(v.Path, r)
	}
	return nil
}

// WritingDisk returns the reservation that may write to a volume, if there is one.
func (s *State) WritingDisk(id chunk.VolumeID) (Reservation, bool) { return s.reserved(id, writer) }

// reserved returns the first reservation of a volume in one mode: writer, reader or frozen.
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

func (s *State) reservedError(what string, r Reservation) error {
	if s.volume(r.Volume).Mark == Restoring {
		return refuse(Reserved, "%s is reserved for %s: repeat the restore there, or abort it with localsnap reservation delete disk:%s", what, r, r.UUID)
	}
	if r.Snapshot != uuid.Nil {
		return refuse(Reserved, "%s is reserved for %s: detach it there", what, r)
	}
	return refuse(Reserved, "%s is reserved for %s: detach it there. To read it meanwhile, attach a snapshot of it. "+
		"Only if that machine is dead, use localsnap attach --take-over", what, r)
}

func (c Reserve) apply(s *State) (any, error) {
	r, exists, err := c.plan(s)
	if err != nil {
		return nil, err
	}
	if exists {
		return r, nil
	}

	if c.With != uuid.Nil {
		source := s.reservation(c.With)
		if err := s.canPair(r, source); err != nil {
			return nil, err
		}
		return s.pair(r, source), nil
	}
	if r.After != uuid.Nil {
		before := s.reservation(r.After)
		before.Next = r.UUID
		put(s, before)
	}
	put(s, r)
	s.takeLocalCopy(r)
	return s.complete(r), nil
}

// CheckReserve returns the error with which the state would refuse c. It does not check the pairing of c.With.
func (s *State) CheckReserve(c Reserve) error {
	_, _, err := c.plan(s)
	return err
}

// PlanReserve returns the reservation that c would create. ok is false if the state would refuse c, or has it already.
func (s *State) PlanReserve(c Reserve) (r Reservation, ok bool) {
	r, exists, err := c.plan(s)
	return r, err == nil && !exists
}

// plan returns the reservation that c would create, or the one that an earlier copy of c has created.
func (c Reserve) plan(s *State) (r Reservation, exists bool, err error) {
	if err := c.check(); err != nil {
		return r, false, err
	}
	v, err := s.liveVolume(c.User, c.Path)
	if err != nil {
		return r, false, err
	}
	r = Reservation{
		UUID: c.UUID, Volume: v.ID, ReadOnly: c.ReadOnly || c.Snapshot != "",
		User: c.User, Machine: c.Machine, Device: c.Device, Purpose: c.Purpose, Time: c.Time, After: cmp.Or(c.After, c.With),
		Formats: c.Mark == Formatting, Key: c.Key, Parked: c.Key != uuid.Nil && s.count(byKey, string(c.Key[:])) == 0,
		Exclusive: c.Exclusive, LocalWrites: v.Expiry.LocalWrites, Restores: c.Mark == Restoring && s.Format() >= 16,
	}
	if s.Format() >= 5 {
		r.Owner = v.User
	}
	if c.Snapshot != "" {
		n, err := s.Snapshot(c.User, c.Path, c.Snapshot)
		if err != nil {
			return r, false, err
		}
		r.Snapshot = n.UUID
	}
	if id := s.find(byDevice, text(r.Machine)+text(r.Device), number(r.Volume)+string(r.Snapshot[:])); id != nil {
		if had := s.reservation(uuid.UUID(id)); had.ReadOnly == r.ReadOnly {
			return had, true, nil
		}
		return r, false, refuse(Exists, "device %s of %s has already reserved %s with a different access mode", c.Device, c.Machine, c.Path)
	}
	return r, false, cmp.Or(v.checkNotFencing(), s.checkOwnerRemains(v, r), v.checkJobsDisk(r), s.canReserve(c, v, r), s.canUseKey(c, r))
}

func (c Reserve) check() error {
	err := cmp.Or(checkUser(c.User), checkPath(c.Path), checkGiven(c.Snapshot, checkSnapshot),
		checkName(c.Machine), checkName(c.Device), checkGiven(c.Purpose, checkName), c.Mark.check(), checkUUID(c.UUID))
	if err == nil && c.Mark != "" && (c.ReadOnly || c.Snapshot != "") {
		err = refuse(InvalidArgument, "%s cannot be marked as %s by a read-only disk", c.Path, c.Mark)
	}
	if err == nil && c.After != uuid.Nil && c.With != uuid.Nil {
		err = refuse(InvalidArgument, "a disk of %s cannot both wait for one disk and be paired with another", c.Path)
	}
	if follows := cmp.Or(c.After, c.With, c.Key) != uuid.Nil; err == nil && c.Exclusive && follows {
		err = refuse(InvalidArgument, "an exclusive disk of %s cannot follow another disk, or have a key", c.Path)
	}
	return err
}

// canReserve returns an error if the state forbids the new reservation r.
func (s *State) canReserve(c Reserve, v Volume, r Reservation) error {
	if _, ok := load[Reservation](s, r.key()); ok {
		return refuse(Exists, "another reservation has the UUID %s", r.UUID)
	}
	if r.Snapshot == uuid.Nil && v.Image.On {
		return v.checkOrdinary("be attached")
	}
	if r.Snapshot == uuid.Nil && v.Mark == Restoring && c.Mark != Restoring {
		return v.unfinished()
	}
	if !r.ReadOnly && !r.Restores && s.OnlyUpdatesWrite(v) {
		return s.standbyRefusal(v)
	}
	if s.count(byReservation, r.group()) >= maxReservations {
		return refuse(Occupied, "%s has %d reservations of this kind, which is the limit", c.Path, maxReservations)
	}
	if r.After != uuid.Nil {
		return s.canWait(c, r)
	}
	if r.Snapshot != uuid.Nil {
		return cmp.Or(v.checkVerified(), s.snapshot(r.Snapshot).checkOpenable())
	}
	if err := v.checkWritable(); err != nil && !r.ReadOnly {
		return err
	}
	return cmp.Or(v.checkOpenable(r.ReadOnly), s.checkUnreserved(v, r.ReadOnly), s.checkVacant(v, r.ReadOnly))
}

// canWait returns an error if r cannot wait for r.After. Both must have the same target and mode,
// so that a takeover can never fail.
func (s *State) canWait(c Reserve, r Reservation) error {
	before, err := s.Reservation(c.User, r.After)
	switch {
	case err != nil:
		return err
	case before.Volume != r.Volume || before.Snapshot != r.Snapshot || before.ReadOnly != r.ReadOnly:
		return refuse(Unsupported, "disk %s cannot be replaced: it has a different volume, snapshot or access mode", before.UUID)
	case before.Exclusive:
		return refuse(Unsupported, "disk %s belongs to one job, so no other disk can replace it or be paired with it", before.UUID)
	case before.After != uuid.Nil:
		return refuse(BadStatus, "disk %s is itself waiting to replace another disk", before.UUID)
	case before.Next != uuid.Nil:
		return refuse(Reserved, "another disk is already waiting: %s", s.reservation(before.Next))
	case before.Peer != uuid.Nil && s.reservation(before.Peer).Next != uuid.Nil:
		return refuse(Reserved, "another disk is already waiting: %s", s.reservation(s.reservation(before.Peer).Next))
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
	if c.Park != uuid.Nil && s.needsParking(r) {
		return nil, s.park(r, c.Park, c.Time)
	}
	s.unreserve(r)
	s.endPrivateCopy(r)
	if r.IsDraft() {
		s.cleanHead(r.Volume)
	}
	return nil, nil
}

// unreserve ends a reservation and activates the one that waits for it.
func (s *State) unreserve(r Reservation) {
	remove(s, r)
	if r.Peer != uuid.Nil {
		s.unpair(r)
		return
	}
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
		s.endPeer(r.After)
		s.unreserve(s.reservation(r.After))
	}
	s.endPeer(r.UUID)
	r = s.reservation(r.UUID)
	r.Doubtful = false
	put(s, r)
	return r, nil
}

func (c Claim) apply(s *State) (any, error) {
	r, err := s.Claimable(c.Reservation)
	if err != nil {
		return nil, err
	}
	if c.Again && r.Session != uuid.Nil && r.Session != c.Session {
		return nil, refuse(Stale, "disk %s has since connected through another gateway", r.UUID)
	}
	if err := r.CheckOrder(c.Connection, c.Ticket); err != nil {
		return nil, err
	}

	if c.Ticket > r.Ticket {
		r.Ticket = c.Ticket
		put(s, r)
	}
	s.recordClaim(r, c)
	a := Attachment{
		Volume: r.Volume, Snapshot: r.Snapshot, ReadOnly: r.ReadOnly,
		Gateway: c.Gateway, Session: c.Session, Reservation: r.UUID, Connection: c.Connection,
	}
	s.use(s.volume(r.Volume), r.ReadOnly, r.Formats)
	return s.addAttachment(a), nil
}
