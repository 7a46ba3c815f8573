package cluster

import (
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/latency"
	"github.com/localsnap/localsnap/chunkserver/meter"
	"github.com/localsnap/localsnap/fsm"
)

// Presence is the leader's view of a chunkserver.
type Presence struct {
	Connected bool
	Unheard   bool          // the leader is new and has not heard from it yet
	Away      time.Duration // downtime so far, unless it is Connected
	Replaced  time.Duration // time until its replicas are rebuilt elsewhere, if it stays down

	LastCopies []LastCopy // its replicas that are not removed without an operator's consent
	Vetoes     []Veto     // the recent ones in the copysets of which it is the primary

	Resumed, Returned bool // its side of an earlier restore, while an operator must choose one; see fleet.Fork

	// The remaining fields are valid only if it is Connected.
	Silent     time.Duration // time since its last heartbeat
	Used, Free uint64        // disk space in bytes, as of that heartbeat
	Capacity   uint64        // the bytes by which replicas are balanced
	Churning   int           // replicas that keep moving to it and away again
	Full       bool          // it accepts no more writes
	Margin     uint64        // the value of Free below which volumes grow only by small portions; 0 if it has none
	FreeFiles  uint64        // free inodes, if Files is not 0
	Files      uint64        // total inodes of its file system; 0 if not reported
	Boot       string        // boot ID of its kernel; empty if the operator has named the host
	Build      string        // program version
	Traffic    meter.Amounts // client I/O since its process started
	Recent     RecentTraffic // the latest part of that
	Stored     meter.Amounts // writes to its replicas since then, as the primary or not
	Disk       DiskTimes     // times of its drive's reads and syncs since its process started
	Damaged    uint64        // corrupt blocks that its scrubs have found since then
	Unmended   uint64        // failed repair attempts
	Search     *Search       // nil before its first heartbeat
	Crowded    int           // copysets that it lacks the space to resync
	Slow       bool          // it has repeatedly fallen behind the other replicas
	Forgetful  bool          // it has lost acknowledged writes during this leader's term

	Format     int     // of its directory
	Converting bool    // its directory is being converted
	Converted  float64 // completed fraction of that conversion
	Rebuild    Rebuild

	// Latency is the time per sync of a disk that was demoted for being slow, and UsualLatency that of
	// the other disks of its class. Both are 0 for other disks.
	Latency, UsualLatency time.Duration

	// ResyncDelay says why the leader does not yet resync its replicas that are out, and ResyncIn for how long.
	ResyncDelay string
	ResyncIn    time.Duration

	// ReadLatency is the time per read of a disk whose reads are slow, and 0 for other disks.
	ReadLatency time.Duration

	// Hung is how long its disk has stalled one write or each of several, from about 15 s on.
	Hung time.Duration

	// Unreachable lists the Connected chunkservers that it cannot reach, or that cannot reach it.
	Unreachable []chunk.ChunkserverID

	// Links has the results of its network probes.
	Links []meter.Link

	// Behind lists the copysets, in order, in which the metadata has it in sync although its directory
	// is an older copy. It serves none of them.
	Behind []chunk.CopysetID

	// JournalDevice names the device on its machine that holds its journal. It is empty if the journal is on the drive.
	JournalDevice string

	// Gaps counts its replicas that have lost journal records and are not resynced yet. Unscrubbed counts those
	// that it has not read in full since it lost its journal.
	Gaps, Unscrubbed int

	// ForgetfulDrive and ForgetfulJournal mean that its drive or its journal device is known to have lost flushed writes.
	ForgetfulDrive   bool
	ForgetfulJournal bool
	// MissingFile names a file that was deleted while it runs, and that it needs for its next start.
	MissingFile string

	// Unreadable lists the ranges that no in-sync replica can read, in the copysets of which it is the
	// primary. MoreUnreadable means that the list is cut off.
	Unreadable     []UnreadableRange
	MoreUnreadable bool

	Differences []Difference // between its replicas and others

	// Corrupt lists the copysets, in order, in which its own replica has unreadable blocks. Unlocated means
	// that any other may have some too, because it has not reported them since it started or connected.
	Corrupt   []chunk.CopysetID
	Unlocated bool
}

// OutOfSpace reports whether its drive is full for the operator: it is in its margin, or accepts no new data.
func (p Presence) OutOfSpace() bool { return p.Full || p.Free < p.Margin }

// DiskTimes counts how long a chunkserver has waited for its drive.
type DiskTimes struct {
	Syncs    uint64 // batches of durable writes
	SyncTime time.Duration
	Syncing  bool // a batch is in flight

	Reads    uint64 // client reads that no cache served and no sync delayed, once for each 16 KiB begun
	ReadTime time.Duration
}

// Footprint is the space that a volume uses, in bytes, counting one replica.
type Footprint struct {
	Volume   chunk.VolumeID
	Bytes    uint64 // shared blocks are divided among their volumes
	Replaced uint64 // the part of Bytes that is not in its current content
	Growth   uint64 // recent increase of Bytes
}

// Veto is a step that the leader planned for a copyset, and dropped because it would have endangered data.
type Veto struct {
	Copyset chunk.CopysetID
	Rule    string // what the step would have done
}

// UnreadableRange is a range of a chunk that is corrupt in some layer.
type UnreadableRange struct {
	Copyset  chunk.CopysetID
	Chunk    chunk.Ref
	Seq      chunk.Seq // of the layer
	Off, Len uint32    // bytes
	Retained bool      // a replica has an older version
}

// Difference lists chunks in which the in-sync replicas of a copyset differ.
type Difference struct {
	Copyset  chunk.CopysetID
	Chunks   []chunk.Ref // the first few
	More     bool        // further chunks differ
	Outvoted bool        // all replicas but one agree
}

// LastCopy is a replica that may have the last intact or older copy of unreadable ranges.
type LastCopy struct {
	Copyset chunk.CopysetID
	Volumes []chunk.VolumeID // the first few that have such ranges
	Kept    bool             // a removal has stopped because of it
}

// Rebuild is the progress of a chunkserver's current series of resyncs. It is zero if there is none.
type Rebuild struct {
	Finished, Running int    // resyncs of known size
	Received          uint64 // bytes
	Left              uint64 // bytes that the running resyncs still have to add
	Rate              uint64 // bytes per second; 0 if unknown
}

// Search is the status of a chunkserver's scrub.
type Search struct {
	Suspect bool    // corruption was found, and no full scrub has been clean since
	Recent  bool    `json:",omitempty"` // corruption was found in the last minute
	Left    uint64  // known corrupt blocks that are not repaired
	Done    float64 // completed fraction of the current scrub; 1 between scrubs

	// The last comparison of each of its replicas with others.
	Compared  uint64 `json:",omitempty"` // chunks
	Differing uint64 `json:",omitempty"` // subset of Compared
	Changing  uint64 `json:",omitempty"` // chunks not compared, because they changed during every attempt
}

// Stranger is a chunkserver that is not admitted, because its replicas belong to another cluster or
// to another state of this one. Its directory is left untouched.
type Stranger struct {
	Address string
	Copies  int    // number of copyset replicas
	Cluster string // cluster that its directory belongs to; empty for this one
	Newer   bool   // its directory is newer than the metadata
	CopyOf  uint64 // ID of the chunkserver of whose directory it has an older copy, or 0
}

// RecentTraffic is the client I/O between two recent heartbeats. It is zero until the leader has received both.
type RecentTraffic struct {
	Period time.Duration
	meter.Amounts
}

// GatewayCounters has the counters of one heartbeat of a gateway, by attachment.
type GatewayCounters struct {
	Traffic map[uint64]meter.Amounts
	Timings map[uint64]latency.Timings
	Renewed time.Time // when they arrived
}

// Gateway is the leader's view of a gateway.
type Gateway struct {
	Connected bool
	Silent    time.Duration              // time since its last heartbeat
	Traffic   map[uint64]meter.Amounts   // I/O per attachment since it began, as of that heartbeat
	Timings   map[uint64]latency.Timings // latencies per attachment since it began
	Worst     map[uint64]latency.Worst   // longest waits per attachment
	Renewed   time.Time                  // when those three arrived
	Previous  GatewayCounters            // of the heartbeat before; zero if the leader has received only one
	Host      string                     // address of its host, if it is Connected from another host than the leader's
	Build     string                     // program version

	Clients []GatewayClient // its authenticated clients
}

// A GatewayClient is a connection to a gateway that has authenticated as a user.
type GatewayClient struct {
	User        string
	Volume      chunk.VolumeID // its first ID
	Snapshot    string         // UUID, or empty
	Reservation string         // if it is set, Volume and Snapshot are not
}

// Released is an attachment that its gateway has released, with its final counters.
type Released struct {
	Attachment uint64
	Volume     fsm.Volume
	Parent     chunk.VolumeID // the volume from which that one reads, or 0
	Time       time.Time

	Traffic meter.Amounts
	Timings latency.Timings
	Worst   latency.Worst
}

// Verdict is the result of comparing the replicas of a copyset.
type Verdict uint8

const (
	// Identical means that all in-sync replicas have the same layers.
	Identical Verdict = 1 + iota
	// Differing means that the replicas have the same history but different layers.
	Differing
	// Unsettled means that continuous writes prevented a comparison at a common point in the
	// history.
	Unsettled
	// Unheard means that a chunkserver with an in-sync replica did not reply.
	Unheard
)
