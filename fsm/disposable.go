package fsm

import (
	"cmp"
	"strings"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/internal/phrase"
	"github.com/localsnap/localsnap/internal/warning"
)

// A disposable clone expires even if it has clients or snapshots, because a crashed job leaves both behind.
// Its expiry takes up to three steps:
//
//  1. A Tick ends its reservations, revokes its attachments, and sets Expiry.Fencing, which rejects new clients.
//  2. The leader fences each writer at the chunkservers, and then ends its attachment (package lease).
//  3. The first Tick that finds no attachment moves the clone and its snapshots to /RecycleBin.
//
// So no former client can write to a clone that is restored. A new leader finds the progress in the state.
//
// A private copy is a disposable clone that belongs to one job. It bypasses /RecycleBin, and it expires as soon as its
// exclusive reservation ends.
//
// A command that treats the clone as a lasting volume must call [Volume.adopt], and must refuse a local copy (localwrites.go).

// An Adoption replaces the usual value of a command that has made a disposable clone an ordinary one.
type Adoption struct {
	Warning string // for the user
}

// adopt makes a disposable clone an ordinary one, which keeps its time. It returns the value for the command:
// an Adoption, or usual if v is not disposable. The caller stores v.
func (v *Volume) adopt(usual any) any {
	if !v.Expiry.Disposable {
		return usual
	}
	v.Expiry.Disposable, v.Expiry.Private, v.Expiry.Fencing = false, false, false

	if v.Expiry.At != 0 {
		return Adoption{warning.AdoptedButExpires.With(v.Path)}
	}
	return Adoption{warning.Adopted.With(v.Path)}
}

// removeExpiry is like adopt, but also removes the time. It returns nil if v is not disposable.
func (s *State) removeExpiry(v *Volume) any {
	disposable := v.Expiry.Disposable
	v.Expiry = s.noExpiry(*v)
	v.Expiry.Disposable = disposable
	return v.adopt(nil)
}

// checkDisposal returns the reason why a disposable clone must stay, or nil. Its clients are no such reason.
func (s *State) checkDisposal(v Volume) error {
	if err := cmp.Or(v.checkNotFlattening(), s.checkNoClones(v)); err != nil {
		return err
	}

	// Only a connected backup counts, because a killed one leaves its reservation behind.
	for _, a := range s.AttachmentsOf(v.ID) {
		r, reserved := load[Reservation](s, a.Reservation[:])
		if reserved && r.ReadOnly && strings.HasPrefix(r.Device, phrase.BackupDevice) {
			return refuse(Occupied, "a backup is reading %s", v.Path)
		}
	}
	return s.checkNoUserHolds(v)
}

// evictClients ends the clients of v, and rejects new ones. It reports whether there were any. The caller stores v.
func (s *State) evictClients(v *Volume) (found bool) {
	found = s.endClients(*v)
	s.markChanged(v) // so that no client can resume its connection after a restore
	v.Expiry.Fencing = true
	return found
}

// endClients ends the reservations of a volume and its snapshots, and revokes their attachments. It reports
// whether there were any.
func (s *State) endClients(v Volume) (found bool) {
	for _, id := range s.uuids(byReservation, number(v.ID)) {
		s.unreserve(s.reservation(id))
		found = true
	}
	for _, a := range s.AttachmentsOf(v.ID) {
		a.Revoked = true
		put(s, a)
		found = true
	}
	return found
}

// endPrivateCopy lets the volume of a reservation that has ended expire, if it is that disk's private copy.
func (s *State) endPrivateCopy(r Reservation) {
	if v := s.volume(r.Volume); v.Expiry.Private && r.Exclusive && r.Snapshot == uuid.Nil {
		v.Expiry.At, v.Expiry.Refused = min(v.Expiry.At, s.Clock()), 0
		put(s, v)
	}
}

// checkNotFencing returns an error if v accepts no clients, because its expiry has begun.
func (v Volume) checkNotFencing() error {
	if v.Expiry.Fencing {
		return refuse(BadStatus, "%s has expired, and its clients are being fenced", v.Path)
	}
	return nil
}

// changeMaker changes the Maker of some snapshots of v.
func (s *State) changeMaker(v Volume, from, to Maker) {
	for _, n := range s.snapshotsOf(v) {
		if n.MadeBy == from && !n.Hidden {
			n.MadeBy = to
			put(s, n)
		}
	}
}

// SkipsBackup reports whether a backup of many volumes leaves v out. It leaves out a disposable clone, unless
// the clone's expiry was postponed, or a volume that needs a backup reads from it.
func (s *State) SkipsBackup(v Volume) bool {
	if !v.Expiry.Disposable || v.Expiry.postponed() {
		return false
	}

	for id := range s.dependents(v) {
		if clone := s.volume(id); clone.Trash == nil && !s.SkipsBackup(clone) {
			return false
		}
	}
	return true
}

// noteUnlessRoutine returns the note about a deletion in the volume at path, or nil if the volume is disposable
// or already gone. The teardowns of jobs would otherwise displace the notes about other volumes.
func (s *State) noteUnlessRoutine(note *RecordEvents, path string) *RecordEvents {
	if note == nil || s.Format() < 12 {
		return note
	}

	f, err := s.File(Root, path)
	disposable := f.Volume != nil && f.Volume.Expiry.Disposable
	if err != nil || disposable {
		return nil
	}
	return note
}
