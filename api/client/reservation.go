package client

import (
	"context"
	"strings"

	"github.com/google/uuid"
)

// CreateReservation reserves a volume or snapshot for a disk. See [Reservation].
func (c *Client) CreateReservation(ctx context.Context, r CreateReservationRequest) (Reservation, error) {
	reply, err := get[ReservationReply](ctx, c, "CreateReservation", r)
	return reply.Reservation, err
}

// DeleteReservation ends the reservation of a disk that no longer exists. A successor that is
// waiting for it takes over. Deleting a reservation that does not exist succeeds.
func (c *Client) DeleteReservation(ctx context.Context, r DeleteReservationRequest) error {
	return c.do(ctx, "DeleteReservation", r, new(Reply))
}

// PairReservation pairs a waiting reservation with the one that it waits for, as if it had been
// created with With.
func (c *Client) PairReservation(ctx context.Context, r PairReservationRequest) (Reservation, error) {
	reply, err := get[ReservationReply](ctx, c, "PairReservation", r)
	return reply.Reservation, err
}

// TakeOver ends the reservation that the given one is waiting for, and the peer of either, which
// fences their disks. It also confirms a reservation that is Doubtful.
func (c *Client) TakeOver(ctx context.Context, r TakeOverRequest) (Reservation, error) {
	reply, err := get[ReservationReply](ctx, c, "TakeOver", r)
	return reply.Reservation, err
}

// GetReservations returns a page of the reservations of the user's volumes and snapshots.
func (c *Client) GetReservations(ctx context.Context, r ReservationsRequest) (ReservationsReply, error) {
	return get[ReservationsReply](ctx, c, "GetReservations", r)
}

// MarkFile marks a volume's content as incomplete, or clears the mark.
func (c *Client) MarkFile(ctx context.Context, r MarkFileRequest) error {
	return c.do(ctx, "MarkFile", r, new(Reply))
}

// CreateReservationRequest selects the volume File, or its snapshot Name. While a reservation
// lasts, a request with the same Machine and Device returns it again.
type CreateReservationRequest struct {
	User     string
	File     string
	Name     string
	Readonly bool   // implied for a snapshot
	Machine  string // name of the machine that has the disk
	Device   string // identifies the disk on that machine; preferably random, and persisted before the request
	Purpose  string // optional description for operators
	After    string // UUID of the reservation to wait for and then replace
	Mark     Mark   // work that the disk resumes; a Restoring volume can be reserved only with that mark

	// Derive assigns the UUID given by [SuccessorUUID] instead of a random one. It requires After.
	Derive bool

	// With is the UUID of the reservation to pair with, instead of After. Its disk must be writable
	// and connected, and have no peer or successor.
	With string

	// Key is a random UUID that the successive reservations of a virtual machine's disk share. The
	// first reservation of a key is Parked.
	Key string `since:"15"`

	// Exclusive forbids that another disk ever waits for this one or is paired with it.
	Exclusive bool `query:"omitzero" since:"13"`
}

// SuccessorUUID returns the UUID that CreateReservation assigns with Derive, so that a caller can
// refer to a reservation before creating it.
//
// A predictable UUID does not weaken fencing. A successor gets access only after its predecessor
// has ended, and from then on it cannot be created again.
func SuccessorUUID(after, machine, device string) string {
	return uuid.NewSHA1(uuid.NameSpaceURL, []byte("localsnap:"+strings.ToLower(after)+"\x00"+machine+"\x00"+device)).String()
}

// DeleteReservationRequest is the request of [Client.DeleteReservation].
type DeleteReservationRequest struct {
	User string
	UUID string
	Park bool // if it is the last reservation of its Key, replace it with a Parked one
}

// PairReservationRequest selects a reservation that is waiting.
type PairReservationRequest struct {
	User string
	UUID string
}

// TakeOverRequest selects a reservation that is waiting, paired or Doubtful.
type TakeOverRequest struct {
	User string
	UUID string
}

// ReservationsRequest selects the reservation with the given UUID, or else the reservations of
// Key, or else those of File, or else those of all the user's volumes. Machine filters the last two.
type ReservationsRequest struct {
	User    string
	UUID    string
	File    string
	Machine string
	Page
	Key string `since:"15"`
}

// MarkFileRequest is sent on behalf of the disk that writes a volume. After a reservation has
// cleared the mark it cannot set it again, so a delayed request cannot invalidate finished data.
type MarkFileRequest struct {
	User string
	UUID string // of the disk's reservation
	Mark Mark   // empty clears the mark
}

// Mark indicates that a volume's content is incomplete. A marked volume cannot be snapshotted.
type Mark string

const (
	Formatting Mark = "formatting" // mkfs is running; if interrupted it is restarted, unless another writer has used the volume
	Restoring  Mark = "restoring"  // a backup is being restored, and only the restore may use the volume
)

// ReservationReply is the reply of [Client.CreateReservation] and [Client.TakeOver].
type ReservationReply struct {
	Reply
	Reservation
}

// ReservationsReply is the reply of [Client.GetReservations].
type ReservationsReply struct {
	Reply
	TotalCount   int           // length of the whole list, regardless of Limit and Offset
	Reservations []Reservation // the requested page of the reservations
}

// Reservation assigns a volume or snapshot to one disk, such as /dev/nbd0 or a virtual machine's
// drive.
//
// The disk connects to the NBD export named by [Reservation.Export], through any gateway, with one
// connection at a time. The reservation outlives connections and gateways. While it lasts, no other
// client can write, roll back or delete the volume. When it ends, the export is gone permanently.
//
// To replace a disk, create a reservation with After set to the old one. The
// new disk can connect and read its size, but its I/O waits until the old disk disconnects cleanly,
// the old reservation is deleted, or [Client.TakeOver] is called. The old disk is fenced before
// any I/O of the new one is executed.
//
// For a live migration, create a reservation with With set to the source's. Both disks then work,
// and the volume passes to whichever has a request. Deleting either reservation ends the pair.
type Reservation struct {
	UUID     string // identifies the reservation
	File     string // path of the volume
	Name     string `json:",omitempty"` // name of the snapshot; empty for the volume itself
	Readonly bool   // the disk cannot write
	User     string // user that created it
	Machine  string // the machine that has the disk
	Device   string // the disk's device on that machine
	Purpose  string `json:",omitempty"` // the creator's description of the disk's use
	Time     uint64 // creation time in microseconds since the Unix epoch
	Mark     Mark   `json:",omitempty"` // the volume's mark
	After    string `json:",omitempty"` // UUID of the reservation that this one waits for
	Next     string `json:",omitempty"` // UUID of the reservation that waits for this one

	// Doubtful is set after a metadata restore, because another disk may have replaced this one
	// since the metadata was saved. The disk's I/O waits until [Client.TakeOver] confirms it.
	Doubtful bool `json:",omitempty"`

	Encrypted bool `json:",omitempty"` // the volume or snapshot is encrypted

	Peer      string `json:",omitempty"` // UUID of the reservation that this one is paired with
	Handovers uint64 `json:",omitempty"` // how often this disk has received the volume since it was paired

	// On Machine, the export "vm:KEY" stands for this reservation, unless it is Parked. A parked
	// reservation retains the key and the volume while the virtual machine is stopped.
	Key    string `json:",omitempty"`
	Parked bool   `json:",omitempty"`

	Exclusive bool   `json:",omitempty"` // the disk is the only user of the volume; see CreateReservationRequest
	Draft     bool   `json:",omitempty"` // it is the draft of an image volume; see Client.BeginDraft
	Base      string `json:",omitempty"` // the image with which the draft has begun; empty if it has begun without one

	// LocalWrites means that the disk's job keeps its writes on its runner; see BeginDraftRequest and CloneRequest.
	LocalWrites bool `json:",omitempty"`

	// Connection is the highest number that the disk's client has given a connection, by appending
	// "//connection=NUMBER" to the export name. The cluster fences and refuses lower numbers.
	Connection uint64 `json:",omitempty"`
}

// Export returns the NBD export name of the reserved disk.
func (r Reservation) Export() string { return "disk:" + r.UUID }
