package client

import "context"

// ListChunkservers returns the state of all chunkservers. Only administrators may call it.
func (c *Client) ListChunkservers(ctx context.Context, r ListChunkserversRequest) (ChunkserversReply, error) {
	return get[ChunkserversReply](ctx, c, "ListChunkservers", r)
}

// DrainChunkserver starts to move all of a chunkserver's replicas to other chunkservers. Only
// administrators may call it.
func (c *Client) DrainChunkserver(ctx context.Context, r DrainChunkserverRequest) error {
	return c.do(ctx, "DrainChunkserver", r, &Reply{})
}

// RemoveChunkserver unregisters a chunkserver that is stopped and holds no replicas. Only
// administrators may call it.
func (c *Client) RemoveChunkserver(ctx context.Context, r RemoveChunkserverRequest) error {
	return c.do(ctx, "RemoveChunkserver", r, &Reply{})
}

// ListCopysets returns all copysets and the state of their replicas. Only administrators may call
// it.
func (c *Client) ListCopysets(ctx context.Context, r ListCopysetsRequest) (CopysetsReply, error) {
	return get[CopysetsReply](ctx, c, "ListCopysets", r)
}

// ListAttachments returns the connected gateways, the volumes and snapshots that gateways have
// open, and all reservations. Only administrators may call it.
func (c *Client) ListAttachments(ctx context.Context, r ListAttachmentsRequest) (AttachmentsReply, error) {
	return get[AttachmentsReply](ctx, c, "ListAttachments", r)
}

// ListChunkserversRequest is the request of [Client.ListChunkservers]. It has no parameters.
type ListChunkserversRequest struct{}

// DrainChunkserverRequest is the request of [Client.DrainChunkserver].
type DrainChunkserverRequest struct {
	ID     uint64
	Cancel bool // stop draining
}

// RemoveChunkserverRequest is the request of [Client.RemoveChunkserver].
type RemoveChunkserverRequest struct {
	ID uint64

	// Lost declares, after a metadata restore, that the chunkserver will never return. Copysets
	// then stop waiting for its replicas, which may be the newest. With ID 0 it applies to all
	// chunkservers that the restored metadata does not list.
	Lost bool

	// Pool limits Lost with ID 0 to one pool. The others continue to wait.
	Pool string
}

// ListCopysetsRequest is the request of [Client.ListCopysets].
type ListCopysetsRequest struct {
	Verify bool // compare the replicas' content, which can take several seconds
}

// ListAttachmentsRequest is the request of [Client.ListAttachments]. It has no parameters.
type ListAttachmentsRequest struct{}

// ChunkserversReply is the reply of [Client.ListChunkservers].
type ChunkserversReply struct {
	Reply
	Chunkservers []Chunkserver // the registered chunkservers
	Strangers    []Stranger    `json:",omitempty"` // the chunkservers that the cluster refuses to register
	Promised     uint64        `json:",omitempty"` // provisioned bytes: the sum of all volume sizes; 0 if unknown
	Taken        uint64        `json:",omitempty"` // bytes used by all volumes and snapshots, counted as in Space; 0 if unknown

	Rebuild       *Rebuild      `json:",omitempty"` // the progress of resyncs; nil unless one is running
	RebuildLimits RebuildLimits `json:",omitzero"`  // the rate limits of resyncs

	// Unreadable lists lost data, by volume and offset. MoreUnreadable means that the list is cut off.
	Unreadable     []UnreadableRange `json:",omitempty"`
	MoreUnreadable bool              `json:",omitempty"`

	// Differing lists the ranges in which in-sync replicas differ, by volume and offset. MoreDiffering means that the
	// list is cut off.
	Differing     []DifferingRange `json:",omitempty"`
	MoreDiffering bool             `json:",omitempty"`

	LossAccepted bool `json:",omitempty"` // an operator has accepted a loss of data at some time

	// Vetoes lists some of the steps that the leader has dropped in the last hour.
	Vetoes []Veto `json:",omitempty"`
}

// UnreadableRange is a range that is corrupt on all in-sync replicas. Reads of it fail in the volume, or
// in some of its snapshots or clones.
type UnreadableRange struct {
	File, User     string // the volume's path and its owner
	Offset, Length uint64 // bytes
	Copyset        uint64 // the ID of the copyset that stores the range
	Retained       bool   `json:",omitempty"` // a replica retains an older version, which Client.AcceptLoss can restore
	CopyOf         string `json:",omitempty"` // path of the volume, if the range is in the copy of its unfinished move
}

// DifferingRange is a range in which the in-sync replicas of a volume, or of its snapshots, have some different blocks.
type DifferingRange struct {
	File, User     string // the volume's path and its owner
	Offset, Length uint64 // bytes
	Copyset        uint64 // the ID of the copyset that stores the range

	// Outvoted means that all replicas but one agree, so the cluster resyncs that one. The range stays listed for a minute.
	Outvoted bool `json:",omitempty"`
}

// Veto is a step that the leader planned for a copyset, and dropped because it would have endangered data.
// The cause is always a bug in localsnap.
type Veto struct {
	Copyset uint64 // the ID of the copyset that the step would have changed
	Rule    string // what the step would have done
}

// Stranger is a chunkserver that the cluster refuses to register. Either its directory belongs to
// another cluster, or its replicas predate a metadata restore and may hold writes that the other
// replicas have lost.
type Stranger struct {
	Address string // HOST:PORT of the chunkserver
	Copies  int    // number of replicas that it holds
	Cluster string `json:",omitempty"` // cluster that its directory belongs to; empty for this one
	Newer   bool   `json:",omitempty"` // its directory is newer than the metadata
	CopyOf  uint64 `json:",omitempty"` // ID of the chunkserver of whose directory it has an older copy
}

// Chunkserver is the state of a server that stores replicas, as the leader sees it.
type Chunkserver struct {
	ID        uint64 // identifies the chunkserver
	Address   string // HOST:PORT at which it serves
	Host      string `json:",omitempty"` // machine name, used to spread replicas; empty until known
	Zone      string `json:",omitempty"` // failure domain of the machine, if configured
	Class     string `json:",omitempty"` // kind of disk; empty for the default class
	Boot      string `json:",omitempty"` // boot ID of the machine's kernel, if Connected and Host was not set explicitly
	Connected bool   // it has a session with the leader
	Unheard   bool   `json:",omitempty"` // it has not yet reported to a newly elected leader
	Silent    uint64 // microseconds since its last heartbeat, if Connected

	// Away is the time since the chunkserver disconnected. ReplacedIn is the time left until its
	// replicas are rebuilt elsewhere. Both are in microseconds, and 0 while it is Connected.
	Away       uint64 `json:",omitempty"`
	ReplacedIn uint64 `json:",omitempty"`

	Draining  bool   // its replicas are being moved to other chunkservers
	Awaited   bool   `json:",omitempty"` // after a metadata restore, copysets are waiting for it to report its replicas
	Copysets  int    // number of copysets that it is a member of
	Primaries int    // number of copysets that it is the primary of
	Used      uint64 // bytes, if Connected
	Free      uint64 // bytes, if Connected
	Full      bool   // it rejects writes for lack of space
	Version   string // software version, if Connected
	Damaged   uint64 // corrupt blocks found by scrubbing since its process started
	Unmended  uint64 // failed block repairs since its process started
	Crowded   int    // number of copysets that it cannot resync for lack of space
	Slow      bool   // it has repeatedly fallen behind the other replicas
	Forgetful bool   // it was found to have lost acknowledged writes during this leader's term
	Traffic          // client I/O since its process started

	// Resumed means that it took part in an earlier restore of the metadata, and Returned that it did not. They are set
	// only while the leader cannot tell which side has the latest writes. Copysets wait until one side is removed as lost.
	Resumed  bool `json:",omitempty"`
	Returned bool `json:",omitempty"`

	Recent *Recent `json:",omitempty"` // the latest part of Traffic

	// Margin is the value of Free below which volumes grow only by small portions.
	Margin uint64 `json:",omitempty"`

	FreeFiles uint64  `json:",omitempty"` // free inodes, if Files is not 0; each layer of a chunk needs one
	Files     uint64  `json:",omitempty"` // total inodes; 0 if the file system reports no limit
	Search    *Search `json:",omitempty"` // scrub state; nil without a heartbeat

	Format     int     `json:",omitempty"` // of its directory; 0 for versions that do not report it
	Outdated   bool    `json:",omitempty"` // all chunkservers support a newer format, so it will be converted
	Converting bool    `json:",omitempty"` // its directory is being converted
	Converted  float64 `json:",omitempty"` // completed fraction of that conversion

	// Latency is the time per sync of a disk that was demoted for being slow, and UsualLatency that of
	// the other disks of its class. Both are in microseconds, and 0 for other disks.
	Latency      uint64 `json:",omitempty"`
	UsualLatency uint64 `json:",omitempty"`

	// ResyncDelay says why the leader does not yet resync its replicas that are out. ResyncIn is the rest of that
	// delay, in microseconds.
	ResyncDelay ResyncDelay `json:",omitempty"`
	ResyncIn    uint64      `json:",omitempty"`

	// ReadLatency is the time per read of a disk whose reads are slow, in microseconds. It is 0 for other disks.
	ReadLatency uint64 `json:",omitempty"`

	// Hung is for how many microseconds its disk has stalled one write or each of several, from about 15 s on.
	Hung uint64 `json:",omitempty"`

	// Unreachable lists connected chunkservers that this one cannot reach, or that cannot reach it.
	Unreachable []uint64 `json:",omitempty"`

	// Links has the results of its network probes. One chunkserver of each machine probes up to three others.
	Links []Link `json:",omitempty"`

	// Behind lists the copysets in which it had a current replica, but now runs on an older copy of its
	// directory. It serves none of them.
	Behind []uint64 `json:",omitempty"`

	// JournalDevice names the device on its machine that holds its journal. It is empty if the journal is on the drive.
	JournalDevice string `json:",omitempty"`

	// Churning counts the replicas that the current rebalancing has moved away from it four times or more.
	Churning int `json:",omitempty"`

	// Gaps counts its replicas that have lost journal records and are not resynced yet. Unscrubbed counts those that it
	// has not read in full since it lost its journal. The cluster removes no other replica in favor of those.
	Gaps       int `json:",omitempty"`
	Unscrubbed int `json:",omitempty"`

	// ForgetfulDrive and ForgetfulJournal mean that its drive or its journal device is known to have lost flushed writes.
	ForgetfulDrive   bool `json:",omitempty"`
	ForgetfulJournal bool `json:",omitempty"`
	// MissingFile names a file that was deleted while it runs, and that it needs for its next start.
	MissingFile string `json:",omitempty"`

	// LastCopies lists the volumes with unreadable ranges of which it may have the last intact or older
	// copy. The cluster does not remove those replicas until an administrator confirms that.
	LastCopies []string `json:",omitempty"`
}

// Search is the state of a chunkserver's scrubber, which reads the disk to detect corruption.
type Search struct {
	Suspect bool    // corruption was found, and no full scrub has passed cleanly since
	Recent  bool    `json:",omitempty"` // corruption was found in the last minute
	Left    uint64  // known corrupt blocks that are not yet repaired
	Done    float64 // completed fraction of the current scrub; 1 between scrubs

	// The last comparison of each of its replicas with others.
	Compared  uint64 `json:",omitempty"` // chunks
	Differing uint64 `json:",omitempty"` // subset of Compared
	Changing  uint64 `json:",omitempty"` // chunks not compared, because they changed during every attempt
}

// Traffic holds cumulative counters of client I/O. Subtract two samples to compute a rate.
type Traffic struct {
	Reads, ReadBytes, Writes, WrittenBytes uint64 // the number and the bytes of reads, and of writes
}

// Recent is the client I/O between two recent heartbeats, from which one reply yields rates. It is absent until
// the leader has received both.
type Recent struct {
	Period uint64 // in microseconds
	Traffic
}

// AttachmentsReply is the reply of [Client.ListAttachments].
type AttachmentsReply struct {
	Reply
	Attachments []Attachment // the volumes and snapshots that gateways have open
	Gateways    []Gateway    `json:",omitempty"` // all connected gateways, including idle ones

	Reservations []Reservation `json:",omitempty"` // all reservations, including those of disconnected disks
}

// Gateway is a server that exports volumes over NBD.
type Gateway struct {
	ID      string // identifies the gateway
	Host    string `json:",omitempty"` // address of its machine; empty for the leader's machine
	Version string // software version; empty for versions that do not report it
}

// Attachment is a volume or snapshot that a gateway has open.
type Attachment struct {
	ID        uint64 // unique and never reused
	File      string // path of the volume
	FileID    string `json:",omitempty"` // the volume's FileInfo.ID
	Snapshot  string `json:",omitempty"` // name of the snapshot; empty for the volume itself
	Readonly  bool   // it cannot write
	Gateway   string // the ID of the gateway that has it open
	Connected bool   // the gateway has a session with the leader
	Silent    uint64 // microseconds since the gateway's last heartbeat
	Traffic          // I/O from the start of the attachment to that heartbeat

	Reservation string `json:",omitempty"` // UUID of the reservation that it serves, if any

	Timings       *Timings `json:",omitempty"` // the durations of its requests, from its start to the gateway's last heartbeat
	Recent        *Recent  `json:",omitempty"` // the I/O of the latest period
	RecentTimings *Timings `json:",omitempty"` // the durations of its requests in the period of Recent
}

// Timings counts how long the reads and writes of an attachment have taken at its gateway. All times are microseconds.
type Timings struct {
	Counts  map[uint64]uint64 `json:",omitempty"` // the completed requests, by the upper bound of their bucket
	Total   uint64            `json:",omitempty"` // the sum of their durations
	Waiting uint64            `json:",omitempty"` // the least age of the oldest request in flight, if it has outlasted two heartbeats
}

// CopysetsReply is the reply of [Client.ListCopysets].
type CopysetsReply struct {
	Reply
	Copysets []Copyset // the requested copysets
}

// Copyset is a group of chunkservers that store replicas of the same chunks.
type Copyset struct {
	ID      uint64          // identifies the copyset
	Pool    string          `json:",omitempty"` // the name of its pool
	Epoch   uint64          // incremented by each configuration change
	Primary uint64          // ID of the chunkserver that serves reads and orders writes
	Members []CopysetMember // its replicas
	Copies  Copies          `json:",omitempty"` // the result of comparing its replicas; set only with ListCopysetsRequest.Verify

	// Replicas is the replica count if that is 1 or 2, and otherwise 0. See [Copyset.ReplicaCount].
	Replicas int `json:",omitempty"`

	// While only one member is in sync, Fallback lists the members that were the last to become stale,
	// and StaleSince is when they did, in microseconds since the epoch.
	Fallback   []uint64 `json:",omitempty"`
	StaleSince uint64   `json:",omitempty"`
}

// CopysetMember is one replica of a copyset.
type CopysetMember struct {
	Chunkserver uint64      // the ID of the chunkserver that stores the replica
	State       MemberState // whether the replica is current
}

// MemberState is the replication state of a replica.
type MemberState int

const (
	MemberInSync  MemberState = 1 // has every acknowledged write
	MemberSyncing MemberState = 2 // is being resynced
	MemberOut     MemberState = 3 // is missing writes
)

// Copies is the result of comparing a copyset's in-sync replicas.
type Copies int

const (
	CopiesIdentical Copies = 1 // all replicas have the same content
	CopiesDiffer    Copies = 2 // some replicas have different content
	CopiesBusy      Copies = 3 // continuous writes prevented the comparison
	CopiesMissing   Copies = 4 // a chunkserver did not reply
)

// OutOfSpace reports whether the drive is full for the operator: it is in its margin, or accepts no new data.
func (c Chunkserver) OutOfSpace() bool { return c.Full || c.Free < c.Margin }

// ResyncDelay is a reason for which the leader delays a resync.
type ResyncDelay string

// The reasons for a delay.
const (
	DelaySpace  ResyncDelay = "space"  // the drive has lately run out of space
	DelayMargin ResyncDelay = "margin" // the data would reach the drive's margin; only more space ends this delay
	DelayLag    ResyncDelay = "lag"    // the drive has fallen behind the other replicas
	DelaySlow   ResyncDelay = "slow"   // the drive is much slower than the others
)
