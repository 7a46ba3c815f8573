package disk

import (
	"context"
	"errors"
	"fmt"

	"github.com/localsnap/localsnap/api/client"
)

// checkPairing returns an error if w combines PairWith with options that contradict it.
func (w Wish) checkPairing() error {
	if w.PairWith != "" && (w.FileSystem != "" || w.Copy || w.TakeOver) {
		return errors.New("a paired disk cannot have a file system, be a copy or take the volume over")
	}
	return nil
}

// pair repeats a request that another reservation has blocked, now paired with that of w.PairWith.
func (m *Machine) pair(ctx context.Context, request client.CreateReservationRequest, w Wish) (client.Reservation, error) {
	var thirds []client.Reservation
	for r, err := range m.reservationsOf(ctx, w.Volume) {
		switch {
		case err != nil:
			return client.Reservation{}, err
		case r.Purpose != w.Purpose:
			return client.Reservation{}, cannotPair(w, r, fmt.Sprintf("for another purpose (%q)", r.Purpose))
		case r.Machine == w.PairWith && r.After == "" && request.With == "":
			request.With = r.UUID
		default:
			thirds = append(thirds, r)
		}
	}
	if len(thirds) > 0 && (request.With == "" || !w.EndThird) {
		return client.Reservation{}, cannotPair(w, thirds[0], "by another disk")
	}
	for _, r := range thirds {
		err := callNoReply(ctx, m, m.API.DeleteReservation, client.DeleteReservationRequest{User: m.User, UUID: r.UUID})
		if err != nil {
			return client.Reservation{}, err
		}
		m.log().Warn("ended a leftover reservation", "volume", w.Volume, "machine", r.Machine, "disk", r.UUID)
	}
	return call(ctx, m, m.API.CreateReservation, request)
}

// cannotPair returns the refusal that the cluster would give, so that Attach rolls back.
func cannotPair(w Wish, other client.Reservation, how string) error {
	return &client.Error{Code: client.Occupied, Message: client.Occupied.Message(), Detail: fmt.Sprintf(
		"%s cannot be paired with %s, because it is reserved on %s %s: detach it there, or run localsnap reservation delete %s",
		w.Volume, w.PairWith, other.Machine, how, other.Export())}
}
