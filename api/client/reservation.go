package client

import (
	"context"
	"strings"

	"github.com/google/uuid"
)

// A disk of a machine, such as /dev/nbd0 or that of a virtual machine, has its volume or
// snapshot reserved. It is used over NBD by the export "disk:" and the reservation's UUID,
// through any gateway, by one connection at a time. The reservation outlives connections
// and gateways. While it lasts nobody else can write to the volume, take it back to a
// snapshot or delete it; when it has ended, the export is gone for good.
//
// To take the place of another disk, a new one names the other's reservation as After. The new
// disk can connect and learn its size. Its requests wait until the other one has disconnected
// properly, or was deleted, or TakeOver says so. The former disk is shut out before the first
// of them is carried out.

// CreateReservation reserves a volume or snapshot for a disk.
func (c *Client) CreateReservation(ctx context.Context, r CreateReservationRequest) (Reservation, error) {
	reply, err := get[ReservationReply](ctx, c, "CreateReservation", r)
	return reply.Reservation, err
}

// DeleteReservation ends the reservation of a disk that is no more. If another reservation
// waits for it, that one takes its place.
func (c *Client) DeleteReservation(ctx context.Context, r DeleteReservationRequest) error {
	return c.do(ctx, "DeleteReservation", r, new(Reply))
}

// TakeOver has a reservation take the place of the one that it waits for.
func (c *Client) TakeOver(ctx context.Context, r TakeOverRequest) (Reservation, error) {
	reply, err := get[ReservationReply](ctx, c, "TakeOver", r)
	return reply.Reservation, err
}

// GetReservations returns reservations of what is the user's.
func (c *Client) GetReservations(ctx context.Context, r ReservationsRequest) (ReservationsReply, error) {
	return get[ReservationsReply](ctx, c, "GetReservations", r)
}

// MarkFile says whether the content of a volume is whole.
func (c *Client) MarkFile(ctx context.Context, r MarkFileRequest) error {
	return c.do(ctx, "MarkFile", r, new(Reply))
}

// CreateReservationRequest reserves the volume File, or its snapshot Name, for a disk. A
// request with the same Machine and Device gets the same reservation, as long as that
// lasts.
type CreateReservationRequest struct {
	User     string
	File     string
	Name     string
	Readonly bool   // as snapshots are anyway
	Machine  string // where the disk is
	Device   string // names the disk on its machine: best at random, and written down before
	Purpose  string // says to people what the disk is for
	After    string // UUID of the reservation whose place this is to take, when that has ended
	Mark     Mark   // what the disk goes on with: a volume that is Restoring is reserved for that only

	// Derive assigns the UUID given by [SuccessorUUID] instead of a random one. It requires After.
	// Servers up to version 0.2.0 ignore it.
	Derive bool
}

// SuccessorUUID returns the UUID that CreateReservation assigns with Derive, so that a caller can
// refer to a reservation before creating it.
//
// A predictable UUID does not weaken fencing. A successor gets access only after its predecessor
// has ended, and from then on it cannot be created again.
func SuccessorUUID(after, machine, device string) string {
	return uuid.NewSHA1(uuid.NameSpaceURL, []byte("localsnap:"+strings.ToLower(after)+"\x00"+machine+"\x00"+device)).String()
}

// DeleteReservationRequest names a reservation.
type DeleteReservationRequest struct {
	User string
	UUID string
}

// TakeOverRequest names a reservation that waits, or is Doubtful.
type TakeOverRequest struct {
	User string
	UUID string
}

// ReservationsRequest asks for the reservation with a UUID, or else for all of File, or
// else of what is the user's, those of one Machine if that is set.
type ReservationsRequest struct {
	User    string
	UUID    string
	File    string
	Machine string
	Page
}

// MarkFileRequest says, on behalf of the disk that writes a volume, whether the volume's
// content is whole. Once the disk has said that it is, it can't take that back.
type MarkFileRequest struct {
	User string
	UUID string // of the disk's reservation
	Mark Mark   // empty: it is whole
}

// Mark says that the content of a volume is not whole yet. No snapshot is taken of such a
// volume.
type Mark string

const (
	Formatting Mark = "formatting" // a file system is being made: to be begun again if it was broken off, before anybody else writes
	Restoring  Mark = "restoring"  // nothing but what brings the content back can use the volume
)

// ReservationReply answers CreateReservation and TakeOver.
type ReservationReply struct {
	Reply
	Reservation
}

// ReservationsReply answers GetReservations.
type ReservationsReply struct {
	Reply
	TotalCount   int // without Limit and Offset
	Reservations []Reservation
}

// Reservation keeps a volume or snapshot for a disk.
type Reservation struct {
	UUID     string
	File     string
	Name     string `json:",omitempty"` // of the snapshot, if it is one
	Readonly bool
	User     string // who made it
	Machine  string
	Device   string
	Purpose  string `json:",omitempty"`
	Time     uint64 // of creation, microseconds since the epoch
	Mark     Mark   `json:",omitempty"` // of the volume
	After    string `json:",omitempty"` // UUID of the one that it waits for
	Next     string `json:",omitempty"` // UUID of the one that waits for it

	// Doubtful: the metadata were restored, and may have forgotten who took its place. The
	// disk waits until TakeOver says that it is the right one.
	Doubtful bool `json:",omitempty"`
}

// Export is the name by which the disk is used over NBD.
func (r Reservation) Export() string { return "disk:" + r.UUID }
