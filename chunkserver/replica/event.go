package replica

import "github.com/localsnap/localsnap/chunkserver/chunk"

// Ticket identifies a request until its [Reply]. The shell chooses tickets and may reuse them
// afterward. Every request gets exactly one reply. A request that depends on unresponsive members
// waits until they respond or a larger epoch is promised.
type Ticket uint64

// Event is an input to a [Core]: one of [Configure], [Seal], [Submit], [Omit], [Read], [Settle],
// [Hold], [Release], [Complete], [Need], [Shed], [Receive], [Durable], [PeerUp] and [Tick].
type Event interface{ event() }

// Configure delivers a configuration that the metadata servers have committed. Old ones are
// ignored. The core retains Config.Members, which must not be modified afterward.
type Configure struct {
	Config chunk.Copyset
}

// Seal makes the member permanently reject all epochs below Epoch. The [Reply] gives the end of the
// local history. It is [chunk.ErrStaleEpoch] if a later epoch is promised or Epoch is already
// configured.
type Seal struct {
	Ticket Ticket
	Epoch  chunk.Epoch
}

// Submit asks the primary to order an operation, which must be valid and whose data must not
// change. The [Reply] comes when it is committed, or has one of these errors:
//
//   - [chunk.ErrStaleEpoch]: this member is not, or is no longer, the primary of Epoch.
//   - [chunk.ErrNotReady]: it is not serving yet, too few members are in sync, or one lags.
//   - [chunk.ErrFenced]: the volume has a larger token, or the writer predates a [chunk.Loss].
//   - [chunk.ErrDamaged]: the volume's data in this copyset is lost, or has moved to another pool.
//
// After ErrStaleEpoch the operation may have been ordered, and may commit in a later epoch. After
// the other errors it was not ordered.
//
// Own marks an operation by which the shell moves existing blocks. It is never fenced or deferred:
// it is ordered within the step or rejected with ErrNotReady.
type Submit struct {
	Ticket Ticket
	Epoch  chunk.Epoch
	Op     chunk.Op
	Own    bool
}

// Omit replaces the [Submit] of trims that would change nothing. The shell must have found that in the store, after
// [Core.Barrier] returned nil for their ranges in Epoch. The [Reply] is the one that those trims would get.
//
// A deposed primary cannot know that its store is stale, or that the writer was replaced. So the primary orders a
// no-op, and replies only when that is committed.
type Omit struct {
	Ticket Ticket
	Epoch  chunk.Epoch
	Volume chunk.VolumeID
	Token  chunk.Token
}

// Read asks whether data that the shell has just read from the store, through any view of the
// chunk, may be returned. The shell must have read it after [Core.Serving] returned Epoch. The
// [Reply] comes once every operation that the data may reflect is committed. If it has one of the
// errors of [Submit], the data must be discarded.
type Read struct {
	Ticket Ticket
	Epoch  chunk.Epoch
	Token  chunk.Token // set only if the volume's writer is reading
	Ref    chunk.Ref
	Off    uint32      // bytes
	Len    uint32      // bytes; 0 means the whole volume
	View   *chunk.View // through which the data was read; may be nil unless the volume is a clone
}

// LocalRead is a [Read] at a secondary. The shell must have read the data after [Core.Following]
// returned Epoch. The [Reply] is immediate. After any error, the client must ask the primary.
type LocalRead Read

// Committed passes on a commit point with which the primary of Epoch has acknowledged a write.
type Committed struct {
	Epoch chunk.Epoch
	LSN   chunk.LSN
}

// Settle waits until the current history is locally durable and visible to readers. The [Reply] is
// [chunk.ErrStaleEpoch] if Epoch is not current, or ends first. It is [chunk.ErrNotReady] on a
// primary that is not serving, because other members free blocks based on the primary's content. A
// restarted primary never serves its old epoch.
type Settle struct {
	Ticket Ticket
	Epoch  chunk.Epoch
}

// Hold blocks writes to a range of a chunk while a syncing member pulls it. The [Reply] comes when
// all earlier operations are locally durable and visible to readers. It is [chunk.ErrStaleEpoch] as
// for [Submit], or [chunk.ErrNotReady] if the member is not on the stream of Round. After a
// successful reply, the shell must send [Release].
type Hold struct {
	Ticket      Ticket
	Epoch       chunk.Epoch
	Chunkserver chunk.ChunkserverID
	Round       uint64
	Ref         chunk.Ref
	Off         uint32 // bytes
	Len         uint32 // bytes

	// Relatives extends the hold to the chunks of all volumes at Ref.Index, with which the copies
	// may share blocks.
	Relatives bool
}

// covers reports whether h applies to a chunk.
func (h *Hold) covers(ref chunk.Ref) bool {
	return ref == h.Ref || h.Relatives && ref.Index == h.Ref.Index
}

// Release ends the Hold with the same Ticket, and sends the copies in one message, if there are any. The member
// receives them after every entry that they reflect and before every other.
type Release struct {
	Ticket Ticket
	Copies []chunk.Copy
}

// Complete tells a syncing member that it has durably pulled everything on the stream of Round, which ends its gap.
// The shell must wait for the [Reply] before the primary receives [Need]. The reply is immediate, and is
// [chunk.ErrNotReady] if that stream has ended.
type Complete struct {
	Ticket Ticket
	Epoch  chunk.Epoch
	Round  uint64
}

// Need tells the primary that a syncing member has durably pulled everything on the stream of
// Round. From then on, commits require that member. The [Reply] is immediate, with the errors of
// [Hold].
type Need struct {
	Ticket      Ticket
	Epoch       chunk.Epoch
	Chunkserver chunk.ChunkserverID
	Round       uint64
}

// Shed makes an out member free parts whose data the primary of Epoch no longer has. The [Reply] is
// immediate. It is [chunk.ErrStaleEpoch] if the member is not out in Epoch, and [chunk.ErrNotReady]
// if the replica may be needed because too few others are in sync.
type Shed struct {
	Ticket Ticket
	Epoch  chunk.Epoch
	Parts  []chunk.Part

	// Keep has, for some of Parts, a bitmap of data blocks to retain. The replica must have them.
	Keep map[chunk.Part]uint64
}

// Receive delivers a message from another member.
type Receive struct {
	From    chunk.ChunkserverID
	Message Message
}

// Durable reports that the entries of [Effects].Journal up to LSN are durable and visible to
// readers.
type Durable struct {
	LSN chunk.LSN
}

// PeerUp reports a new connection to Chunkserver. Messages sent earlier may have been lost.
type PeerUp struct {
	Chunkserver chunk.ChunkserverID
}

// Tick marks the passage of time. The shell sends it a few times per second unless [Core.Idle].
// Members that have received no entry since then receive the commit point.
type Tick struct{}

func (Configure) event() {}
func (Seal) event()      {}
func (Submit) event()    {}
func (Omit) event()      {}
func (Read) event()      {}
func (LocalRead) event() {}
func (Committed) event() {}
func (Settle) event()    {}
func (Hold) event()      {}
func (Release) event()   {}
func (Complete) event()  {}
func (Need) event()      {}
func (Shed) event()      {}
func (Receive) event()   {}
func (Durable) event()   {}
func (PeerUp) event()    {}
func (Tick) event()      {}
