package coordinator

import (
	"context"
	"fmt"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/fsm"
)

// claim attaches a disk's reserved volume to this gateway. The gateway polls while the reservation
// is waiting, so a local check keeps attempts that would fail out of the Raft log.
func (g *gateway) claim(ctx context.Context, req wire.Open) (any, error) {
	id, err := parseReservation(req.Reservation)
	if err != nil {
		return nil, err
	}
	err = g.of.node.ReadLocal(func(state *fsm.State) error {
		_, err := state.Claimable(id)
		return err
	})
	if err != nil {
		return nil, err
	}
	return g.of.node.Apply(ctx, fsm.Claim{Reservation: id, Gateway: g.Name, Session: g.Run, Again: req.Again})
}

// findReserved describes the volume or snapshot of a reservation.
func findReserved(state *fsm.State, reservation string) (wire.Volume, error) {
	id, err := parseReservation(reservation)
	if err != nil {
		return wire.Volume{}, err
	}
	r, err := state.Reservation(fsm.Root, id)
	if err != nil {
		return wire.Volume{}, err
	}
	volume, err := state.VolumeByID(r.Volume)
	if err == nil && r.Snapshot != uuid.Nil {
		var snapshot fsm.Snapshot
		snapshot, err = state.SnapshotByUUID(fsm.Root, r.Snapshot, "")
		volume.Size = snapshot.Size
	}
	return describe(volume, r.Snapshot, r.ReadOnly), err
}

// findByKey is findReserved for the reservation that a key stands for on a machine.
func findByKey(state *fsm.State, key, machine string) (wire.Volume, error) {
	id, err := parseReservation(key)
	if err != nil {
		return wire.Volume{}, err
	}
	r, err := state.Resolve(id, machine)
	if err != nil {
		return wire.Volume{}, err
	}
	volume, err := findReserved(state, r.UUID.String())
	volume.Reservation = r.UUID.String()
	return volume, err
}

func parseReservation(text string) (uuid.UUID, error) {
	id, err := uuid.Parse(text)
	if err != nil {
		return id, fmt.Errorf("%w: reservation %q is not a UUID", wire.ErrNotExist, text)
	}
	return id, nil
}
