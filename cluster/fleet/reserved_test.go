package fleet_test

import (
	"fmt"
	"slices"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/fsm"
)

// reserve has a disk of a machine be the only one that may have the tenant's volume, in the place of
// another one if there was any.
func (t *tenant) reserve() {
	w, before := t.w, t.disk
	reserved, err := w.apply(fsm.Reserve{User: fsm.Root, Path: t.volume.Path, Machine: "m", Device: fmt.Sprint(w.count), After: before, UUID: w.uuid()})
	if err != nil {
		return // a client has the volume by its path
	}
	t.disk = reserved.(fsm.Reservation).UUID
	if before != uuid.Nil {
		w.must(fsm.TakeOver{User: fsm.Root, UUID: t.disk})
		w.logf("another disk takes the place of the one that had volume %d", t.volume.ID)
	}
}

// request is what the gateway of the tenant asks the state for.
func (t *tenant) request() fsm.Command {
	g := t.at
	if t.disk != uuid.Nil {
		return fsm.Claim{Reservation: t.disk, Gateway: g.Name, Session: g.Run}
	}
	return fsm.Attach{Path: t.volume.Path, Snapshot: t.snapshot, ReadOnly: t.snapshot != "", Gateway: g.Name, Session: g.Run}
}

// revive has the state start over after a restore (see fsm.Revive). Its writers are not known then:
// people end them at once, but for those of tenants.
func (w *world) revive(c fsm.Revive) {
	if _, err := w.apply(c); err != nil {
		w.fail(accepted, "the metadata is restored: %v", err)
	}
	for _, a := range w.state.State().Attachments() {
		if !w.rented(a.Volume) {
			w.must(fsm.Detach{Attachment: a.ID})
		}
	}
}

// rented reports whether tenants want a volume.
func (w *world) rented(id chunk.VolumeID) bool {
	return w.estate != nil && slices.ContainsFunc(w.estate.tenants, func(t *tenant) bool { return t.volume.ID == id })
}

// restored has tenants go on after a restore, if what they want is still known.
func (e *estate) restored() {
	for _, t := range e.tenants {
		_, err := e.w.state.State().VolumeByID(t.volume.ID)
		t.gone, t.disk = t.gone || err != nil || t.snapshot != "", uuid.Nil
		if t.gone {
			t.at = nil
		}
	}
	e.alarm()
}

// vacate ends all reservations, as people do after a restore.
func (w *world) vacate() {
	reserved, _, err := w.state.State().Reservations(fsm.ReservationFilter{}, fsm.Page{Limit: 1000})
	if err != nil {
		w.fail(accepted, "reservations: %v", err)
	}
	for _, r := range reserved {
		w.must(fsm.Unreserve{User: fsm.Root, UUID: r.UUID})
	}
}
