package wire

import (
	"time"

	"cmp"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/latency"
	"github.com/localsnap/localsnap/chunkserver/meter"
	"github.com/localsnap/localsnap/internal/timebudget"
)

// ReaderLease is how long the leader retains the read-only attachments of a silent gateway. Readers
// cannot be fenced, so the gateway must stop them before the lease expires: their data may be
// deleted afterward. The lease is longer than any leader failover.
//
// The gateway relies on its own clocks for this. In a paused virtual machine they do not advance
// until they are set.
const ReaderLease = timebudget.ReaderLease

// Open requests an attachment to a volume's head or to one of its snapshots. With KindStat it
// requests only a description.
type Open struct {
	Path     string // empty if Snapshot is a UUID
	Snapshot string // name; empty for the head
	ReadOnly bool

	// Volume and UUID are what Path and Snapshot resolved to when the gateway looked them up. Names
	// can be reused, so the leader rejects an Open whose names now resolve differently.
	Volume chunk.VolumeID `json:",omitempty"`
	UUID   string         `json:",omitempty"` // of the snapshot; empty for the head

	// Line is set when a client reattaches after losing the volume. It is the first of the client's
	// consecutive attachments. The leader returns ErrChanged unless the volume is still as that
	// client left it.
	Line uint64 `json:",omitempty"`

	// Reservation is the UUID of a disk's reservation, which determines the volume and the access
	// mode. Path stays empty.
	Reservation string `json:",omitempty"`

	// Idle means that the disk has no request. If it is paired, the reply is ErrPaired. Otherwise a
	// paired disk's Open waits until the peer has yielded.
	Idle bool `json:",omitempty"`

	// Again is set by a connection that has yielded. The reply is ErrChanged if another gateway has
	// served the disk since.
	Again bool `json:",omitempty"`

	// Connection is the number that the client has given the disk's connection, or 0. Ticket is from the Volume with
	// which that connection began. The reply is ErrChanged if a newer connection has replaced it.
	Connection uint64 `json:",omitempty"`
	Ticket     uint64 `json:",omitempty"`

	// Key and Machine replace Reservation in a KindStat.
	Key     string `json:",omitempty"`
	Machine string `json:",omitempty"`
}

// Names reports whether v is the volume or snapshot that o asks for.
func (o Open) Names(v Volume) bool {
	return o.Volume == 0 || (o.Volume == v.ID || o.Volume == v.First) && (o.UUID == "" || v.UUID == "" || o.UUID == v.UUID)
}

// Volume describes a volume or a snapshot of it.
type Volume struct {
	ID       chunk.VolumeID
	UUID     string `json:",omitempty"` // of the snapshot; empty for the head
	User     string // owner
	Root     chunk.VolumeID
	Range    chunk.CopysetRange `json:",omitzero"` // zero for the first range
	Size     uint64             // bytes
	Layout   chunk.Layout
	ReadOnly bool

	// PredatesLoss, in Opened, marks a snapshot whose data may have changed when an operator accepted
	// the loss of replicas.
	PredatesLoss bool `json:",omitempty"`

	// Reservation is what Open.Key has resolved to.
	Reservation string `json:",omitempty"`

	// Ticket orders a disk's connections. A KindStat of a reservation returns one.
	Ticket uint64 `json:",omitempty"`

	// First is the ID that the volume had before its first move, or 0.
	First chunk.VolumeID `json:",omitempty"`
}

// FirstID returns an ID of the volume that a move does not change.
func (v Volume) FirstID() chunk.VolumeID { return cmp.Or(v.First, v.ID) }

// Own requests the names of one user's exports. KindList requests those of all users.
type Own struct {
	User string
}

// Stamp is the token and view that an attachment's requests carry.
type Stamp struct {
	Token chunk.Token
	View  []byte // see chunk.ParseView
}

// Opened is an attachment of a volume to a gateway.
type Opened struct {
	Attachment uint64
	Line       uint64 `json:",omitempty"` // echoes Open.Line
	Volume     Volume
	Stamp      Stamp `json:"Context"`

	// Limit is the volume's rate limit.
	Limit *chunk.Limit `json:",omitempty"`

	// KeepsHeader means that the volume is encrypted, and that this writer may not remove its LUKS header.
	KeepsHeader bool `json:",omitempty"`
}

// Release ends an attachment that has no I/O in flight.
type Release struct {
	Attachment uint64
	Seq        chunk.Seq // of the newest stamp

	// Closed means that the disk using the attachment shut down cleanly.
	Closed bool `json:",omitempty"`

	Final *Counters `json:",omitempty"`
}

// Counters has the figures of Renew for one attachment.
type Counters struct {
	Traffic meter.Amounts
	Timings latency.Timings
	Worst   latency.Worst
}

// Held is a gateway's first request on a connection to the leader, and lists all its attachments.
// The leader ends any others that it has for this process: the reply to their Open was lost, or
// they were closed without a Release.
type Held struct {
	Attachments []uint64
	Build       string `json:",omitempty"` // program version

	// Admits is always set. It tells this version from early releases without a number in Build.
	Admits bool `json:",omitempty"`
}

// HeldReply is the reply to Held.
type HeldReply struct {
	Cluster string // the ID of the leader's cluster
}

// Renew is a gateway's heartbeat.
type Renew struct {
	Traffic map[uint64]meter.Amounts // by attachment, since it began
	Readers []uint64                 // attachments whose ReaderLease the reply renews

	Timings map[uint64]latency.Timings `json:",omitempty"` // like Traffic
	Worst   map[uint64]latency.Worst   `json:",omitempty"` // by attachment

	// Limited is the Limits.As value up to which the gateway knows the limits of all its volumes.
	Limited *uint64 `json:",omitempty"`

	Clients []Client `json:",omitempty"`
}

// Renewed is the reply to a Renew.
type Renewed struct {
	Heard
	Ended []uint64 // the Readers that no longer exist

	Limits *Limits `json:",omitempty"` // nil if unchanged since Renew.Limited

	// Throttles limits the writers of moving volumes until the next heartbeat. It has bytes per second, by attachment.
	Throttles map[uint64]uint64 `json:",omitempty"`

	Disabled []string `json:",omitempty"` // the users among Renew.Clients whose connections must end
}

// A Client is a connection to a gateway that has authenticated as a user.
type Client struct {
	User string

	// These name the export. They are zero until the client has opened one.
	Volume      chunk.VolumeID `json:",omitempty"` // its first ID
	Snapshot    string         `json:",omitempty"` // UUID
	Reservation string         `json:",omitempty"` // instead of the other two
}

// An Admission asks the leader whether a gateway may serve a client.
type Admission struct {
	Client

	// The leader refuses the certificates of a deleted user whose name is in use again. A gateway that sets neither field
	// cannot serve such a name.
	Issued   time.Time `json:",omitzero"`  // when the client's certificate was signed
	HasToken bool      `json:",omitempty"` // the client has shown a token instead
}

// Limits holds the rate limits of a gateway's volumes.
type Limits struct {
	As uint64                 // version, incremented by every change to any limit
	Of map[uint64]chunk.Limit // by attachment; unlimited ones are omitted
}

// Resume continues an uninterrupted attachment on a new connection to the leader.
type Resume struct {
	Attachment uint64
	Seq        chunk.Seq // of the newest stamp
}

// Map gives the locations of all copysets.
type Map struct {
	Cluster string // cluster ID, which chunkservers require in the Hello

	// Copysets is the first range: Copysets[i] has ID i.
	Copysets []chunk.Copyset

	// Added holds the copysets of all other ranges, sorted by ID.
	Added []Route `json:",omitempty"`

	Peers map[chunk.ChunkserverID]string

	// Version, unless empty, identifies Copysets and Added. A reply to a KnownMap of the same version omits both.
	Version string `json:",omitempty"`
}

// KnownMap requests the current Map.
type KnownMap struct {
	Version string `json:",omitempty"` // of a Map that the gateway has
}

// Route is the part of a copyset's configuration that a gateway needs.
type Route struct {
	ID      chunk.CopysetID
	Epoch   chunk.Epoch
	Primary chunk.ChunkserverID
}

// Cut switches a writer to a stamp with a larger sequence number. The writer uses it for every new
// write, and replies with its previous sequence number once all older writes have completed. If the
// previous number was already as large, it changes nothing and replies immediately.
type Cut struct {
	Attachment uint64
	Stamp      Stamp `json:"Context"`
}

// Hush switches a writer's stamp like Cut, and makes it withhold all write acknowledgments until
// Settle arrives or the timeout expires. The reply is the writer's previous sequence number.
type Hush struct {
	Cut
	Round uint64 // matches this request to its Settle
	Most  uint64 // timeout in microseconds
}

// Settle lets a writer acknowledge writes again. The reply comes when all writes below Seq have
// completed. It is ErrChanged if the Hush had timed out.
type Settle struct {
	Attachment uint64
	Seq        chunk.Seq
	Round      uint64
}

// Revoke ends an attachment permanently.
type Revoke struct {
	Attachment uint64
}

// Yield asks a disk to complete its requests and send a Release, because its peer has a
// request or its volume is moving.
type Yield struct {
	Attachment  uint64
	Reservation string // that the attachment serves
	Move        bool   `json:",omitempty"` // the volume is moving
}
