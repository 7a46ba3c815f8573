package fsm

import (
	"cmp"
	"iter"
	"slices"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// Attachment is a gateway's right to access a volume's head or a snapshot.
type Attachment struct {
	ID       uint64 // increasing; never reused
	Volume   chunk.VolumeID
	Snapshot uuid.UUID // uuid.Nil for the head
	ReadOnly bool
	Gateway  string    // name of the holder, for display
	Session  uuid.UUID // the gateway's session
	Line     uint64    `json:",omitempty"` // see Reattach

	// Reservation is the reservation of the disk that the attachment serves, or uuid.Nil. When the
	// reservation ends, the leader must end the attachment too.
	Reservation uuid.UUID `json:",omitzero"`
	Connection  uint64    `json:",omitempty"` // the number of the disk's connection; see connection.go

	Lead chunk.Seq `json:",omitempty"` // how far the writer may be ahead of its volume; 0 means 1

	Revoked bool `json:",omitempty"` // the leader must end it; see disposable.go
}

// A writer advances to the next sequence number before the snapshot of the previous one is
// committed, which may never happen (see CreateSnapshot). The writer may therefore be ahead of its
// volume.
//
// Invariant: a writer is ahead by at most its lead, because it advances only from a number that its volume
// has had. Resume and Detach advance the volume to the writer's number. So no later writer uses a
// smaller number, and no lineage starts at a number that was already used.
//
// The lead is one, until the leader raises it to advance the writer for several snapshots at once.

// highestSeq returns the highest sequence number that a writer of v may be using.
func (a Attachment) highestSeq(v Volume) chunk.Seq { return v.Seq + max(1, a.Lead) }

func (a Attachment) table() string { return "attachments" }

func (a Attachment) key() []byte { return []byte(number(a.ID)) }

func (a Attachment) entries() []indexEntry {
	switch {
	case a.Snapshot != uuid.Nil:
		return []indexEntry{{byReader, string(a.Snapshot[:]), number(a.ID), ""}}
	case a.ReadOnly:
		return []indexEntry{{byHead, heads(a.Volume, reader), number(a.ID), ""}}
	}
	return []indexEntry{{byHead, heads(a.Volume, writer), number(a.ID), ""}}
}

const (
	writer = "w"
	reader = "r"
)

// heads returns the index group of a volume's attachments or reservations in one mode, such as
// writer or reader.
func heads(id chunk.VolumeID, as string) string { return number(id) + as }

// Grant is the information that a gateway needs to serve an attachment.
type Grant struct {
	Attachment Attachment
	Volume     Volume // for an attached snapshot, Size is the snapshot's
	Token      chunk.Token
	View       *chunk.View

	PredatesLoss bool // see Content
}

// Attach attaches a volume or snapshot to a gateway. A volume has one writer or any number of
// readers. The command's value is the Grant.
type Attach struct {
	Path     string
	Snapshot string // name; empty for the head
	ReadOnly bool
	Gateway  string
	Session  uuid.UUID

	Hidden uuid.UUID `json:",omitzero" since:"12,refuse"` // a hidden snapshot, instead of Snapshot
}

// Reattach is an Attach for a client whose attachment to a volume's head was revoked. The client
// may still cache unwritten data, so the head must be exactly as the client left it. The command is
// Stale if the volume has since had another writer, or was rolled back or resized.
//
// Attachments that succeed each other in this way form a line. Line is the ID of the first.
type Reattach struct {
	Attach
	Line uint64
}

// Resume continues an attachment. Its value is the Grant.
type Resume struct {
	Attachment uint64
	Seq        chunk.Seq // the holder's current sequence number

	Lead chunk.Seq `json:",omitempty" since:"11,drop"` // raises Attachment.Lead
}

// Detach ends an attachment. Detaching a missing attachment succeeds.
type Detach struct {
	Attachment uint64
	Seq        chunk.Seq // the holder's last sequence number; 0 if unknown

	// Closed reports that the client closed the attachment itself. If another disk is waiting to
	// replace it, that disk takes over the reservation. Without Closed, an expiry waits for the client to reconnect.
	Closed bool `json:",omitempty" since:"4,drop"`

	Clock uint64 `json:",omitempty" since:"12,drop"` // the leader's reading of the cluster clock
}

// Grant returns the current grant of an attachment.
func (s *State) Grant(attachment uint64) (Grant, error) {
	a, ok := load[Attachment](s, Attachment{ID: attachment}.key())
	if !ok {
		return Grant{}, refuse(NotExist, "attachment %d does not exist", attachment)
	}
	return s.grant(a), nil
}

func (s *State) grant(a Attachment) Grant {
	v := s.volume(a.Volume)
	c := Grant{Attachment: a, Volume: v, Token: chunk.Token{Attachment: a.ID, Seq: v.Seq}}
	if a.Snapshot == uuid.Nil {
		c.View = s.headView(v)
		return c
	}
	n := s.snapshot(a.Snapshot)
	c.Volume.Size, c.View, c.PredatesLoss = n.Size, s.snapshotView(n), n.predatesLoss(v)
	return c
}

// Writer returns the attachment that may write to a volume, if there is one.
func (s *State) Writer(id chunk.VolumeID) (a Attachment, ok bool) {
	s.scan(byHead, heads(id, writer), "", func(key, _ []byte) bool {
		a, ok = indexed[Attachment](s, key), true
		return false
	})
	return a, ok
}

// InTheWay returns the writer of a volume if that writer is the only obstacle to a snapshot. c is
// the command that takes the snapshot, without a writer's token.
func (s *State) InTheWay(id chunk.VolumeID, c Command) (writer Grant, ok bool) {
	a, ok := s.Writer(id)
	if !ok || s.CheckKey(c) != nil {
		return Grant{}, false
	}
	if once, wraps := c.(Once); wraps {
		c = once.Command // the Once would record a receipt
	}
	_, err := c.apply(s) // changes nothing, because c lacks the writer's token
	refusal, ok := err.(*Error)
	return s.grant(a), ok && refusal.Kind == Stale
}

// Attachments returns all attachments, sorted by ID.
func (s *State) Attachments() []Attachment { return slices.Collect(s.AttachmentsFrom(0)) }

// AttachmentsFrom iterates over the attachments in ID order, starting at id.
func (s *State) AttachmentsFrom(id uint64) iter.Seq[Attachment] {
	return recordsFrom[Attachment](s, []byte(number(id)))
}

// Attached returns the numbers of writable and read-only attachments.
func (s *State) Attached() (writers, readers int) {
	s.scan(byHead, "", "", func(key, _ []byte) bool {
		if key[8] == writer[0] { // the mode follows the 8-byte volume ID
			writers++
		} else {
			readers++
		}
		return true
	})
	s.scan(byReader, "", "", func(_, _ []byte) bool { readers++; return true })
	return writers, readers
}

// Holders lists the attachments of a volume's head.
func (s *State) Holders(id chunk.VolumeID) (held []Attachment) {
	s.scan(byHead, number(id), "", func(key, _ []byte) bool {
		a := indexed[Attachment](s, key[len(writer):]) // the ID follows the mode
		held = append(held, a)
		return true
	})
	return held
}

func (c Attach) apply(s *State) (any, error) { return s.attach(c, 0) }

func (c Reattach) apply(s *State) (any, error) { return s.attach(c.Attach, c.Line) }

// attach implements Attach and Reattach. line is 0 for an Attach.
func (s *State) attach(c Attach, line uint64) (any, error) {
	if err := checkPath(c.Path); err != nil {
		return nil, err
	}
	a := Attachment{ReadOnly: c.ReadOnly, Gateway: c.Gateway, Session: c.Session, Line: line}
	var err error
	switch {
	case c.Hidden != uuid.Nil:
		a.Snapshot = c.Hidden
		a.Volume, err = s.attachableHidden(c)
	case c.Snapshot != "":
		a.Volume, a.Snapshot, err = s.attachable(c)
	default:
		a.Volume, err = s.attachableHead(c, line)
	}
	if err != nil {
		return nil, err
	}
	return s.addAttachment(a), nil
}

// addAttachment stores a validated attachment under a new ID.
func (s *State) addAttachment(a Attachment) Grant {
	a.ID = s.next(counterAttachment)
	put(s, a)
	s.erode(a.Volume)
	return s.grant(a)
}

// attachable returns the volume ID and UUID of the snapshot that c attaches.
func (s *State) attachable(c Attach) (chunk.VolumeID, uuid.UUID, error) {
	n, err := s.Snapshot(Root, c.Path, c.Snapshot)
	switch {
	case err != nil:
		return 0, uuid.Nil, err
	case !c.ReadOnly:
		return 0, uuid.Nil, refuse(Unsupported, "snapshot %s of %s is read-only", c.Snapshot, c.Path)
	case n.Status == SnapshotDeleting:
		return 0, uuid.Nil, n.checkDone()
	case s.volume(n.Volume).Trash != nil:
		return 0, uuid.Nil, refuse(BadStatus, "%s is deleted", c.Path)
	}
	v := s.volume(n.Volume)
	if err := s.checkNotDeleted(v.User); err != nil && !s.servesBackup(n.UUID) {
		return 0, uuid.Nil, err
	}
	return v.ID, n.UUID, cmp.Or(v.checkCurrent(), v.checkNotFencing(), n.checkOpenable())
}

// attachableHead validates an attachment to a volume's head, records its use, and returns the
// volume's ID.
func (s *State) attachableHead(c Attach, line uint64) (chunk.VolumeID, error) {
	v, err := s.liveVolume(Root, c.Path)
	if err != nil {
		return 0, err
	}
	if err := cmp.Or(v.checkOrdinary("be opened"), s.checkNotDeleted(v.User)); err != nil {
		return 0, err
	}
	if err := v.checkWritable(); err != nil && !c.ReadOnly {
		return 0, err
	}
	if err := cmp.Or(v.checkNotFencing(), v.checkInPlace(), v.checkOpenable(c.ReadOnly), s.checkUnreserved(v, c.ReadOnly), s.checkVacant(v, c.ReadOnly)); err != nil {
		return 0, err
	}
	if v.Mark == Restoring {
		return 0, v.unfinished()
	}
	if newWriter := !c.ReadOnly && line == 0; newWriter && s.OnlyUpdatesWrite(v) {
		return 0, s.standbyRefusal(v)
	}
	if line != 0 && !v.unchangedSince(line, c.ReadOnly) {
		return 0, refuse(Stale, "%s has had another writer, a rollback or a resize since the client lost it", c.Path)
	}
	s.use(v, c.ReadOnly, false)
	return v.ID, nil
}

// checkVacant returns an error if the attachments of v's head conflict with a new one of the given
// mode.
func (s *State) checkVacant(v Volume, readOnly bool) error {
	if _, ok := s.Writer(v.ID); ok {
		return refuse(Occupied, "%s has a writer", v.Path)
	}
	if !readOnly && s.count(byHead, heads(v.ID, reader)) > 0 {
		return refuse(Occupied, "%s has readers", v.Path)
	}
	return nil
}

// use records that v is about to be attached. A writer that does not format the volume clears the
// Formatting mark, so that its data is never mistaken for a half-created file system.
func (s *State) use(v Volume, readOnly, formats bool) {
	if readOnly {
		return
	}
	v.Recovered, v.Saved = uuid.Nil, uuid.Nil
	s.recordChange(&v)
	if v.Mark == Formatting && !formats {
		v.Mark = ""
	}
	put(s, v)
}

// unchangedSince reports whether the head of v is unchanged since the given line of attachments had it. The
// attachments of a line are either all readers or all writers.
func (v Volume) unchangedSince(line uint64, readers bool) bool {
	return line == v.Left || line == v.Line || readers && line > v.Left
}

// markChanged records that the head of v differs from what any earlier client saw.
func (s *State) markChanged(v *Volume) {
	s.recordChange(v)
	s.endLines(v)
}

// endLines makes each Reattach of v's earlier clients Stale.
func (s *State) endLines(v *Volume) {
	if s.Format() >= 3 {
		v.Left, v.Line = s.next(counterAttachment), 0
	}
}

func (c Resume) apply(s *State) (any, error) {
	a, ok := load[Attachment](s, Attachment{ID: c.Attachment}.key())
	if !ok {
		return nil, refuse(NotExist, "attachment %d does not exist", c.Attachment)
	}
	if err := s.catchUp(a, c.Seq); err != nil {
		return nil, err
	}
	if c.Lead > a.Lead {
		a.Lead = c.Lead
		put(s, a)
	}
	return s.grant(a), nil
}

func (c Detach) apply(s *State) (any, error) {
	a, ok := load[Attachment](s, Attachment{ID: c.Attachment}.key())
	if !ok {
		return nil, nil
	}
	if c.Seq == 0 {
		c.Seq = a.highestSeq(s.volume(a.Volume))
	}
	if err := s.catchUp(a, c.Seq); err != nil {
		return nil, err
	}
	remove(s, a)
	if v := s.volume(a.Volume); !a.ReadOnly && s.Format() >= 3 && v.Left < a.ID {
		v.Left, v.Line = a.ID, a.Line
		put(s, v)
	}
	if n, ok := load[Snapshot](s, a.Snapshot[:]); ok {
		s.markGarbage(n)
		s.release(n.UUID)
	}
	s.erode(a.Volume)
	clientLeft := c.Closed && !s.reservationMovedOn(a)
	if r, ok := load[Reservation](s, a.Reservation[:]); ok && clientLeft && r.Next != uuid.Nil {
		s.unreserve(r)
	}
	if !c.Closed && a.Reservation == uuid.Nil { // a disk's reservation keeps the volume by itself
		s.awaitReconnect(a.Volume, c.Clock)
	}
	if !a.ReadOnly {
		s.cleanHead(a.Volume)
	}
	s.purgeAbandoned(a.Volume)
	return nil, nil
}

// catchUp advances a volume to its writer's sequence number.
func (s *State) catchUp(a Attachment, seq chunk.Seq) error {
	v := s.volume(a.Volume)
	switch {
	case a.ReadOnly || seq <= v.Seq:
		return nil
	case v.IsTarget(): // its writer is never cut, and the next one must continue the same twin
		return nil
	case seq > a.highestSeq(v):
		return refuse(InvalidArgument, "attachment %d writes at %d, but %s is at %d", a.ID, seq, v.Path, v.Seq)
	}
	v.Seq = seq
	put(s, v)
	s.erode(v.ID)
	return nil
}
