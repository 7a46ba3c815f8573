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
	return g.of.node.Apply(ctx, fsm.Claim{Reservation: id, Gateway: g.Name, Session: g.Run, Again: req.Again, Connection: req.Connection, Ticket: req.Ticket})
}

// orderConnection refuses an outdated connection of a disk. For a new number, it ends the disk's older connections.
func (g *gateway) orderConnection(ctx context.Context, req wire.Open, r fsm.Reservation) error {
	if req.Connection <= r.Connection {
		return r.CheckOrder(req.Connection, req.Ticket)
	}
	_, err := g.of.node.Apply(ctx, fsm.Supersede{Reservation: r.UUID, Connection: req.Connection})
	return err
}

// ticketsPerEntry is the number of tickets that a leader can issue without reaching those of the next log entry.
const ticketsPerEntry = 1 << 20

// issueTicket returns the ticket of a disk's connection that opens now (see fsm.Claim). It returns 0 if req names no
// reservation.
//
// Tickets count from the log index. Each term begins with a command, so a new leader's tickets exceed those of its
// predecessors. After a restore, the index can fall behind the reservation's last ticket, so that counts too.
func (gs *gateways) issueTicket(state *fsm.State, req wire.Open) uint64 {
	id, err := uuid.Parse(req.Reservation)
	if err != nil {
		return 0
	}
	r, _ := state.Reservation(fsm.Root, id) // find reports the error
	floor := max(state.Last().Index*ticketsPerEntry, r.Ticket)

	gs.mu.Lock()
	defer gs.mu.Unlock()
	gs.lastTicket = max(gs.lastTicket, floor) + 1
	return gs.lastTicket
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
