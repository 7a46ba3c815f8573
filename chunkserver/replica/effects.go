package replica

import (
	"github.com/localsnap/localsnap/chunkserver/ancestry"
	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// Effects lists the work that the shell must do after a [Core.Step], in field order. The next Step
// reuses its slices, so the shell must copy anything it retains, and pin the operations' data,
// which is shared and immutable.
type Effects struct {
	// Promise, unless 0, is an epoch to record durably before any other effect is executed. All
	// entries journaled earlier must be durable by then too.
	Promise chunk.Epoch

	// Trust means that this member is in sync in the current epoch, so the store's content matches
	// the history. It is recorded like a promise.
	//
	// After a metadata restore, the record shows through which epoch nothing was acknowledged
	// without this member. If an epoch has an entry, all its in-sync members have recorded Trust or
	// are doubted (see Core.Doubt).
	Trust bool

	// Drop means that this chunkserver is no longer a member, or that its replica is useless as a
	// base for a resync. The store must discard the copyset, except for its promise, before
	// applying any later effect. The shell need not wait for that, but must not send [Durable] for
	// earlier entries afterward.
	Drop bool

	// Reset, unless nil, moves the end of the history. It and all earlier effects must be durable
	// before any later effect is executed. The shell must not send [Durable] for earlier entries
	// afterward.
	Reset *History

	// Journal has the entries to append to the history. The shell reports them with [Durable], and
	// executes the effects below without waiting, so that journaling and sending overlap.
	// Journaling cannot be declined: a shell that fails here must stop permanently, because other
	// members may already have the entries.
	Journal []chunk.Entry

	// Copies must be stored in order with the journal entries.
	Copies []chunk.Copy

	// Send has the messages to send, in order per recipient. A message is dropped if there is no
	// connection.
	Send []Envelope

	// Reply has the replies to requests.
	Reply []Reply

	// Commit, unless 0, is the new commit point. Entries up to it need not be retained for other
	// members.
	Commit chunk.LSN

	// Suspects are members whose history contradicts their acknowledgments or the configuration,
	// which means that their disks lost or changed data. The copyset is blocked until they are
	// taken out, so the metadata leader must be notified.
	Suspects []chunk.ChunkserverID
}

// History is the point at which a history continues: after LSN of LastEpoch, with exactly these
// tokens.
type History struct {
	LastEpoch chunk.Epoch
	LSN       chunk.LSN
	Tokens    map[chunk.VolumeID]chunk.Token
}

// Envelope is a message and its recipient.
type Envelope struct {
	To      chunk.ChunkserverID
	Message Message
}

// Reply is the reply to the request with the same ticket.
type Reply struct {
	Ticket Ticket
	Err    error // nil, or a bare chunk.ErrX

	// In the reply to a [Seal], the epoch and LSN of the last entry, the accepted loss, the replica's gap, and an ID of
	// the last marked term.
	LastEpoch chunk.Epoch
	Last      chunk.LSN
	Loss      chunk.Loss
	Gap       chunk.Gap
	Term      uint64

	Resumption ancestry.Resumption // in the reply to a [Seal]
}

// clear empties the effects. It keeps the slices' capacity, but no references.
func (e *Effects) clear() {
	clear(e.Journal)
	clear(e.Copies)
	clear(e.Send)
	e.Promise, e.Trust, e.Drop, e.Reset, e.Commit = 0, false, false, nil, 0
	e.Journal, e.Copies, e.Send = e.Journal[:0], e.Copies[:0], e.Send[:0]
	e.Reply, e.Suspects = e.Reply[:0], e.Suspects[:0]
}
