package fsm

import "github.com/google/uuid"

// A client that loses its connection opens another one, and repeats its pending writes there. The old connection can
// live on at its gateway, with copies of those writes. It must never get the volume after the new one, because those
// copies would overwrite newer data. From format 12 on, a reservation orders its connections in one of two ways:
//
//   - The client numbers them. A higher number proves that the client has abandoned the lower ones. So the leader
//     fences those at once, and refuses them afterward. A connection without a number counts as number 0.
//   - Other clients, such as QEMU, send no numbers. The leader then gives each connection a ticket when it opens. A
//     later ticket may belong to a second client, so it waits, and fences nothing. But once it has been served, the
//     earlier tickets are refused.

// Supersede records that a disk's client has opened the connection with a number. The attachments of lower numbers
// have then ended (see [State.Ended]). The command is Stale if the client has already used a higher number.
type Supersede struct {
	Reservation uuid.UUID
	Connection  uint64
}

func (c Supersede) apply(s *State) (any, error) {
	r, err := s.Reservation(Root, c.Reservation)
	if err != nil {
		return nil, err
	}
	if c.Connection < r.Connection {
		return nil, r.errSuperseded()
	}

	r.Connection = c.Connection
	put(s, r)
	return nil, nil
}

// CheckOrder returns a Stale error unless the connection with a number and a ticket may claim r. A gateway of
// an older version sends neither.
func (r Reservation) CheckOrder(connection, ticket uint64) error {
	orderedByTicket := connection == 0 && ticket != 0
	overtaken := orderedByTicket && ticket < r.Ticket
	if overtaken || connection != r.Connection {
		return r.errSuperseded()
	}
	return nil
}

func (r Reservation) errSuperseded() error {
	if r.Connection == 0 {
		return refuse(Stale, "disk %s has since served a newer connection: connect again", r.UUID)
	}
	return refuse(Stale, "disk %s has since opened connection %d: connect again with a higher number", r.UUID, r.Connection)
}

// reservationMovedOn reports whether an attachment's reservation has ended, or has a newer connection.
func (s *State) reservationMovedOn(a Attachment) bool {
	if a.Reservation == uuid.Nil {
		return false
	}
	r, exists := load[Reservation](s, a.Reservation[:])
	return !exists || a.Connection < r.Connection
}
