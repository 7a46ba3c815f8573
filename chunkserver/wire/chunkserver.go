package wire

import (
	"slices"
	"time"

	"github.com/localsnap/localsnap/chunkserver/ancestry"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/meter"
	"github.com/localsnap/localsnap/chunkserver/replica"
)

// Register registers a chunkserver process with the leader.
type Register struct {
	Store       string // the store's UUID
	Incarnation chunk.Incarnation
	Address     string // of its data plane
	Build       string // program version
	Host        string `json:",omitempty"` // machine; chunkservers on it fail together
	Zone        string `json:",omitempty"` // optional failure domain that contains the machine
	Boot        string `json:",omitempty"` // kernel boot ID, unless Host was set explicitly

	Class string `json:",omitempty"` // kind of disk; empty for the default class

	// Medium is "hdd" or "ssd", if the kernel can tell.
	Medium string `json:",omitempty"`

	// RangeFences is always set. It tells this version from early releases without a number in Build.
	RangeFences bool `json:",omitempty"`

	// JournalDevice is as in Heartbeat.
	JournalDevice string `json:",omitempty"`

	// Past summarizes the store's existing data.
	Past *Past `json:",omitempty"`
}

// Past summarizes a store's data at the time of registration.
type Past struct {
	Copies   int         // replicas with a non-empty history
	Promised chunk.Epoch // the largest epoch promised to any leader, over all copysets

	// Copysets lists the copysets of which the store has any record. It is a pointer so that Past
	// stays comparable.
	Copysets *[]PastCopyset `json:",omitempty"`

	Attachment uint64 `json:",omitempty"` // the largest attachment ID in any token

	Tombstones *[]chunk.Tombstone `json:",omitempty"` // of all copysets

	// LostJournal means that the store has lost its journal, and may have had copysets that it does not list. All
	// its replicas have a gap. It joins only after it has received Registered.Copysets.
	LostJournal bool `json:",omitempty"`
}

// PastCopyset is a store's record of one copyset at the time of registration.
type PastCopyset struct {
	ID       chunk.CopysetID
	Promised chunk.Epoch
	Empty    bool `json:",omitempty"` // the store has no history of it

	End chunk.Position `json:",omitzero"` // durable end of the history

	Gap        bool `json:",omitempty"` // see chunk.HasGap; End is then zero
	Unscrubbed bool `json:",omitempty"` // see Heartbeat

	Resumption ancestry.Resumption `json:",omitzero"`
}

// PastOf returns the record of a replica that a store has found at its start.
func PastOf(state chunk.CopysetState) PastCopyset {
	return PastCopyset{
		ID: state.Copyset, Promised: state.Promised, Empty: state.Last == 0, End: state.End(), Gap: chunk.HasGap(state.Tokens),
		Resumption: ancestry.History{End: chunk.Position{Epoch: state.LastEpoch, LSN: state.Last}, Tokens: state.Tokens}.Resumption(),
	}
}

// Recorded returns the copysets that a chunkserver listed when it registered.
func (r Register) Recorded() []PastCopyset {
	if r.Past == nil || r.Past.Copysets == nil {
		return nil
	}
	return *r.Past.Copysets
}

// Registered is the reply to Register, and gives a chunkserver its identity.
type Registered struct {
	Cluster     string
	Chunkserver chunk.ChunkserverID `json:"Node"`
	LostWrites  bool                `json:",omitempty"` // as in Heard

	// Copysets is the reply to Past.LostJournal. It has each copyset in which the store may have had a replica,
	// with an epoch to promise.
	Copysets *map[chunk.CopysetID]chunk.Epoch `json:",omitempty"`
}

// Heartbeat is a chunkserver's periodic status report.
type Heartbeat struct {
	Used, Free uint64 // bytes
	Full       bool   // no more writes are accepted
	FreeFiles  uint64 // free inodes; valid if Files is not 0
	Files      uint64 // total inodes; 0 if the file system does not report them
	Reports    []Report
	Silent     []chunk.ChunkserverID // unresponsive peers
	// Crowded lists the copysets whose local replica is out or syncing, and whose resync does not
	// fit.
	Crowded []chunk.CopysetID `json:",omitempty"`
	// Cramped lists the subset of Crowded that would fit without headroom.
	Cramped []chunk.CopysetID `json:",omitempty"`
	Traffic meter.Amounts     // of clients, since the process began
	Stored  meter.Amounts     `json:",omitzero"` // the writes to its replicas in any role, and the bytes of resyncs
	Damage  Damage

	Format     int      `json:",omitempty"` // of the directory
	Converting bool     `json:",omitempty"` // the directory is being converted to a newer format
	Converted  float64  `json:",omitempty"` // completed fraction of that conversion
	Rebuild    Rebuild  `json:",omitzero"`
	Disk       DiskLoad `json:",omitzero"`
	// Positions lists the in-sync replicas that have changed since the session's last heartbeat.
	Positions []Position `json:",omitempty"`
	// Size is the size of its file system in bytes, less the reserve and the files of other programs; since 0.13.0.
	Size uint64 `json:",omitempty"`
	// Index is the size of its index in bytes, which Used omits; since 0.13.0.
	Index uint64 `json:",omitempty"`
	// System means that the store is on the system's own file system, whose size is not meant for replicas.
	System bool `json:",omitempty"`

	Unreadable  *Unreadable  `json:",omitempty"`
	Differences []Difference `json:",omitempty"`

	// Margin is the value of Free below which volumes grow only by small portions.
	Margin uint64 `json:",omitempty"`
	// NeedMargin lists the copysets whose local replica is out or syncing, and whose resync fits
	// only if it uses the margin.
	NeedMargin []chunk.CopysetID `json:",omitempty"`

	// Isolated means that its machine is unreachable at its main address, and uses a storage network.
	Isolated bool `json:",omitempty"`

	// Links has the results of its network probes. No decision of the leader depends on them.
	Links []meter.Link `json:",omitempty"`

	// JournalDevice names the device that holds its journal, and is empty while the journal is on the drive.
	// Chunkservers with the same host and device can lose their journals together.
	JournalDevice string `json:",omitempty"`
	// Gaps counts the replicas that have lost journal records, and are not resynced yet.
	Gaps int `json:",omitempty"`
	// Unscrubbed lists, in ascending order, the copysets whose replica has not been read in full since the store lost
	// its journal. Any of their blocks may be unreadable.
	Unscrubbed []chunk.CopysetID `json:",omitempty"`

	// ForgetfulDrive and ForgetfulJournal mean that its drive or its journal device is known to have lost flushed writes.
	ForgetfulDrive   bool `json:",omitempty"`
	ForgetfulJournal bool `json:",omitempty"`
	// MissingFile names a file that was deleted while it runs, and that it needs for its next start.
	MissingFile string `json:",omitempty"`
}

// Occupied returns the bytes that the chunkserver's replicas would take on another drive.
func (h *Heartbeat) Occupied() uint64 { return h.Used + h.Index }

// Capacity returns the bytes by which replicas are balanced. Unlike Used plus Free, it does not depend on the
// chunkserver's own data, unless the store has not managed to measure its Size yet.
func (h *Heartbeat) Capacity() uint64 {
	if h.Size == 0 {
		return h.Used + h.Free
	}
	return h.Size
}

// DiskLoad counts a chunkserver's durable writes since the process began. They are timed in rounds.
// A round lasts until as many requests have completed as were in flight when it began, which takes
// about one sync of the journal.
type DiskLoad struct {
	Rounds  uint64        // completed rounds
	Busy    time.Duration // their total duration, without the normal delays behind a journal device
	Bytes   uint64        // data submitted
	Pending bool          // a round is in progress

	// Reads counts the client reads that the disk served during the rounds, and ReadBytes their data.
	Reads     uint64 `json:",omitempty"`
	ReadBytes uint64 `json:",omitempty"`

	// QuietReads counts the client reads that the disk served outside the rounds, once for each 16 KiB
	// begun. QuietBusy is the disk's time for them.
	QuietReads uint64        `json:",omitempty"`
	QuietBusy  time.Duration `json:",omitempty"`
}

// Alive is the reply to a ping between chunkservers.
type Alive struct {
	Room chunk.Room // for new data

	Margin  uint64   `json:",omitempty"` // as in Heartbeat; 0 until the leader's first reply to one
	Reserve *Reserve `json:",omitempty"`
}

// Reserve describes the space that a store keeps for its journal and its checkpoints, in bytes.
type Reserve struct {
	Size, Left uint64
	Starved    bool `json:",omitempty"` // only the space for deletions is left
}

// Grow asks a member that is in its margin to let a volume add some bytes.
type Grow struct {
	Volume     chunk.VolumeID
	Attachment uint64 // 0 for a flatten
	Bytes      uint64
}

// Grant is the reply to Grow.
type Grant struct {
	Bytes uint64 // at least those requested, or 0 for a refusal
	Floor uint64 // the free space of the member that those bytes must leave
}

// Heard is the reply to a heartbeat.
type Heard struct {
	Servers []string // control addresses of all metadata servers, for failover

	Limits RebuildLimits `json:",omitzero"`

	// Verify lists the copysets whose replica the chunkserver should read in full, because it is about to
	// become the only one.
	Verify []chunk.CopysetID `json:",omitempty"`

	// LostWrites means that this process has started without writes that an earlier one had acknowledged, and that
	// no gap explains.
	LostWrites bool `json:",omitempty"`
}

// Damage counts the corrupt blocks that a chunkserver has found and repaired since it started.
type Damage struct {
	Found    uint64 // by the scrubber
	Mended   uint64 // repaired from another replica
	Unmended uint64 // failed repair attempts
	Search   *Search
}

// Search is the state of a chunkserver's scrubber.
type Search struct {
	Suspect bool    // corruption was found, and no clean full scrub has completed since
	Recent  bool    `json:",omitempty"` // corruption was found in the last minute
	Left    uint64  // known corrupt blocks not yet repaired
	Done    float64 // completed fraction of the current scrub; 1 when idle

	// The last comparison of each of its replicas with others.
	Compared  uint64 `json:",omitempty"` // chunks
	Differing uint64 `json:",omitempty"` // subset of Compared
	Changing  uint64 `json:",omitempty"` // chunks not compared, because they changed during every attempt
}

// Report is a primary's assessment of its copyset's members, including itself, for one epoch.
type Report struct {
	Copyset chunk.CopysetID
	Epoch   chunk.Epoch
	Synced  []chunk.ChunkserverID // resync is complete, and commits now require them
	Lagging []chunk.ChunkserverID // too slow; includes Suspects
	// Suspects lists members that contradict their own acknowledgments, and so have lost or changed
	// data.
	Suspects []chunk.ChunkserverID `json:",omitempty"`
	// Corrupt lists the suspects that have found corruption in their own journals. Nothing suggests that their
	// drives ignore fsync.
	Corrupt []chunk.ChunkserverID `json:",omitempty"`
	// Diverged lists current members that cannot catch up without a resync.
	Diverged []chunk.ChunkserverID `json:",omitempty"`
	// Backlogged means that purges wait, because current members keep too many entries uncommitted.
	Backlogged bool `json:",omitempty"`
}

// ReportOf returns the report of a copyset's primary.
func ReportOf(c *replica.Core) Report {
	r, config := c.Report(), c.Config()
	return Report{
		Copyset: config.ID, Epoch: config.Epoch, Synced: r.Synced, Lagging: slices.Concat(r.Lagging, r.Suspects), Suspects: r.Suspects,
		Corrupt: r.Corrupt, Diverged: r.Diverged, Backlogged: r.Backlogged,
	}
}

// Empty reports whether the leader needs no report.
func (r Report) Empty() bool {
	return len(r.Synced)+len(r.Lagging)+len(r.Diverged) == 0 && !r.Backlogged
}

// Equal reports whether two reports are identical.
func (r Report) Equal(o Report) bool {
	return r.Copyset == o.Copyset && r.Epoch == o.Epoch && slices.Equal(r.Synced, o.Synced) &&
		slices.Equal(r.Lagging, o.Lagging) && slices.Equal(r.Suspects, o.Suspects) && slices.Equal(r.Corrupt, o.Corrupt) &&
		slices.Equal(r.Diverged, o.Diverged) && r.Backlogged == o.Backlogged
}

// Configure sends a chunkserver copyset configurations and the addresses of all chunkservers.
type Configure struct {
	Copysets []chunk.Copyset
	Peers    map[chunk.ChunkserverID]string
}

// Flatten asks a copyset's primary to give chunks of a clone the blocks that they read from the
// parent.
type Flatten struct {
	Copyset chunk.CopysetID
	Epoch   chunk.Epoch
	Volume  chunk.VolumeID
	Chunks  []uint32
	Views   [][]byte // see chunk.Op.Views
}

// Flattened is the reply to Flatten, sent on completion or after a time limit.
type Flattened struct {
	Chunks int // number of leading chunks that are done
}

// Seal asks a member to permanently reject all epochs below the given ones, and to report where its
// histories end.
type Seal struct {
	Epochs map[chunk.CopysetID]chunk.Epoch
}

// Sealed is the reply to Seal for one copyset.
type Sealed struct {
	Copyset chunk.CopysetID
	Epoch   chunk.Epoch // of the last operation
	LSN     chunk.LSN   // of the last operation
	Whole   bool        // the content matches the history

	// InSync is the last epoch in which the member is known to have been in sync. It is valid if
	// Whole is set.
	InSync chunk.Epoch `json:",omitempty"`

	// Loss is the loss that an operator has accepted, which restored metadata may predate.
	Loss chunk.Loss `json:",omitzero"`

	// Gap is not 0 if the replica has lost journal records. Whole then means only that an operator can continue
	// from it.
	Gap chunk.Gap `json:",omitempty"`

	// Term identifies the primary's process that has ordered the last operations. It tells two histories apart if
	// metadata that has lost writes has assigned their epoch twice.
	Term uint64 `json:",omitempty"`

	Resumption ancestry.Resumption `json:",omitzero"`
}

// End returns the position of the last operation.
func (s Sealed) End() chunk.Position { return chunk.Position{Epoch: s.Epoch, LSN: s.LSN} }

// Through returns the last epoch whose acknowledged writes a Whole replica is known to have.
func (s Sealed) Through() chunk.Epoch { return max(s.Epoch, s.InSync) }

// Chunks asks which chunks hold layers of any of the volumes.
type Chunks struct {
	Volumes []chunk.VolumeID
}

// Digest asks a chunkserver for a checksum of each of its replicas. Only layers of the volumes in
// Roots are included.
type Digest struct {
	Copysets int // size of the first range
	Roots    map[chunk.VolumeID]chunk.VolumeID
	Ranges   map[chunk.VolumeID]chunk.CopysetRange `json:",omitempty"` // by root; the first range is omitted
}

// Digested is the checksum of one replica. Replicas with the same history and Sum are identical,
// barring a hash collision.
type Digested struct {
	Copyset chunk.CopysetID
	LSN     chunk.LSN // of the last operation
	Settled bool      // Sum reflects exactly the operations up to LSN
	Layers  int
	Sum     [16]byte
}
