package actions

import (
	"cmp"
	"context"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/internal/access"
	"github.com/localsnap/localsnap/fsm"
)

func createReservation(p *params) operation {
	c := fsm.Reserve{
		User: p.required("User"), Time: p.now, Path: p.required("File"), Snapshot: p.optional("Name"), ReadOnly: p.flag("Readonly"),
		Machine: p.required("Machine"), Device: p.required("Device"), Purpose: p.optional("Purpose"),
		After: p.uuid("After"), Mark: fsm.Mark(p.optional("Mark")), UUID: uuid.New(),
		With: p.uuid("With"), Key: p.uuid("Key"), Exclusive: p.flag("Exclusive"),
	}
	if p.flag("Derive") {
		c.After = p.requiredUUID("After")
		c.UUID = uuid.MustParse(client.SuccessorUUID(c.After.String(), c.Machine, c.Device))
	}
	names := cmp.Or(fsm.CheckNewName(c.Machine), fsm.CheckNewName(c.Device))
	if c.Purpose != "" {
		names = cmp.Or(names, fsm.CheckNewName(c.Purpose))
	}
	return refusing(names, change(c, replyReservation))
}

func deleteReservation(p *params) operation {
	c := fsm.Unreserve{User: p.required("User"), UUID: p.requiredUUID("UUID")}
	if p.flag("Park") {
		c.Park, c.Time = uuid.New(), p.now
	}
	return just(c)
}

func pairReservation(p *params) operation {
	return change(fsm.Pair{User: p.required("User"), UUID: p.requiredUUID("UUID")}, replyReservation)
}

func takeOver(p *params) operation {
	return change(fsm.TakeOver{User: p.required("User"), UUID: p.requiredUUID("UUID")}, replyReservation)
}

func markFile(p *params) operation {
	return just(fsm.MarkVolume{User: p.required("User"), Reservation: p.requiredUUID("UUID"), Mark: fsm.Mark(p.optional("Mark"))})
}

// getReservations selects by UUID, or else Key, or else File, or else User.
func getReservations(p *params) operation {
	user, id, key, page := p.required("User"), p.uuid("UUID"), p.uuid("Key"), p.page()
	filter := fsm.ReservationFilter{Path: p.optional("File"), Machine: p.optional("Machine")}
	return func(ctx context.Context, m Metadata) (reply, error) {
		return query(func(s *fsm.State) (reply, error) {
			if id != uuid.Nil {
				r, err := s.Reservation(user, id)
				return renderReservations(fsm.PageOf([]fsm.Reservation{r}, page), 1), err
			}
			if key != uuid.Nil {
				found, err := s.Keyed(user, key)
				return renderReservations(fsm.PageOf(found, page), len(found)), err
			}
			if filter.Path != "" {
				if _, err := s.Volume(user, filter.Path); err != nil {
					return nil, err
				}
			}
			if filter.User = access.CallerOf(ctx).Sight(user); filter.User == fsm.Root {
				filter.User = ""
			}
			reservations, total, err := s.Reservations(filter, page)
			return renderReservations(reservations, total), err
		})(ctx, m)
	}
}

func replyReservation(r fsm.Reservation) reply {
	return &client.ReservationReply{Reservation: renderReservation(r)}
}

func renderReservations(reservations []fsm.Reservation, total int) reply {
	rendered := make([]client.Reservation, len(reservations))
	for i, r := range reservations {
		rendered[i] = renderReservation(r)
	}
	return &client.ReservationsReply{TotalCount: total, Reservations: rendered}
}

func renderReservation(r fsm.Reservation) client.Reservation {
	return client.Reservation{
		UUID: r.UUID.String(), File: r.Path, Name: r.Name, Readonly: r.ReadOnly,
		User: r.User, Machine: r.Machine, Device: r.Device, Purpose: r.Purpose, Time: r.Time,
		Mark: client.Mark(r.Mark), After: given(r.After), Next: given(r.Next), Doubtful: r.Doubtful,
		Peer: given(r.Peer), Handovers: r.Handovers, Key: given(r.Key), Parked: r.Parked, Encrypted: r.Encrypted,
		Connection: r.Connection, Exclusive: r.Exclusive, Draft: r.IsDraft(), Base: r.Draft.Base, LocalWrites: r.LocalWrites,
	}
}

// given formats a UUID, or returns "" for uuid.Nil.
func given(id uuid.UUID) string {
	if id == uuid.Nil {
		return ""
	}
	return id.String()
}
