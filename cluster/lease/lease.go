// Package lease decides how long a silent gateway retains its attachments, and what must happen
// before another may take them over. It has no goroutines, locks, clock or connections. The
// metadata leader passes in messages and the time, and executes the results. The simulator in
// package fleet's tests therefore drives the production code.
//
// # Overview
//
// Attachments are stored in the metadata (package fsm), so they outlive gateways and leaders. A new
// leader starts with an empty [Lessor] and learns which gateways are running. [Lessor.Review] then
// finds the attachments that must end: those whose gateway is dead or does not know of them, and
// those that are revoked because their snapshot is being deleted or another disk has taken over. A
// client that wants a volume need not wait for the next review ([Lessor.Vacate]). Paired disks hand
// their attachment to each other instead ([Lessor.Decide]).
//
// An attachment ends in steps. Its gateway releases it, if it is connected. Every copyset that
// could accept its writes fences it. Finally it is removed from the metadata. The leader executes
// each [Errand] and reports the result to [Lessor.Done].
//
// # Invariants
//
//   - A writer's attachment ends only after every copyset that could accept its writes has fenced
//     it. Safety does not depend on the gateway's state.
//   - Readers cannot be fenced. Unless its gateway releases it, a reader's attachment ends only
//     after wire.ReaderLease. The gateway relies on replies to renew that lease, so its requests
//     are then rejected until all its attachments have ended.
//   - A fence is permanent. Once fencing has begun the attachment ends, even if the gateway
//     returns.
//   - A task that waits for one copyset or gateway does not delay tasks for others.
//   - Silence is counted only while this process runs, and never from before it started.
package lease

import (
	"maps"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/cluster/awake"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/timebudget"
)

const (
	// Writer is how long a silent gateway retains its writable attachments. Readers have
	// wire.ReaderLease.
	Writer = timebudget.WriterLease

	// silenceTimeout is how long a connected gateway may be silent before its connection is presumed dead.
	// It sends a heartbeat every second.
	silenceTimeout = timebudget.GatewayHeartbeat * 5 / 2

	// reviewed is the maximum number of attachments examined per call to Review.
	reviewed = 256
)

// Gateway identifies one gateway process.
type Gateway struct {
	Name string
	Run  uuid.UUID // the Session of its attachments
}

// Lessor is a leader's view of the gateways and of the attachments being ended.
type Lessor struct {
	awake.Process

	// SkipPlaceholders makes Review leave the placeholders of a restore to the caller, which can end many at once.
	SkipPlaceholders bool

	runs    map[uuid.UUID]*run // all gateway processes seen in this term
	orphans map[uint64]bool    // attachments unknown to their gateways

	lost map[uuid.UUID]bool // processes that are rejected until all their attachments have ended
	idle map[uuid.UUID]bool // those of lost for which the current review has found no attachment

	endings map[uint64]*ending    // by attachment
	queues  map[target]*taskQueue // non-empty task queues
	failed  []*Errand             // to be retried

	claims map[chunk.VolumeID][]*Claim // pending, in the order of arrival

	placeholders     int // found by the last complete review
	seenPlaceholders int // found so far by the current review
}

// run is the state of one gateway process.
type run struct {
	name        string
	connected   bool
	lastContact time.Time
}

// New returns an empty Lessor for a new leader.
func New() *Lessor {
	return &Lessor{
		runs: make(map[uuid.UUID]*run), orphans: make(map[uint64]bool), lost: make(map[uuid.UUID]bool),
		endings: make(map[uint64]*ending), queues: make(map[target]*taskQueue), claims: make(map[chunk.VolumeID][]*Claim),
	}
}

// Greet records that a gateway has connected. It returns false if the gateway must wait until its
// attachments have ended.
func (l *Lessor) Greet(now time.Time, g Gateway) bool {
	if l.lost[g.Run] {
		return false
	}
	l.runs[g.Run] = &run{name: g.Name, connected: true, lastContact: now}
	return true
}

// Hear records a message from a gateway that Greet accepted, and reports whether the leader may
// reply.
func (l *Lessor) Hear(now time.Time, id uuid.UUID) bool {
	l.runs[id].lastContact = now
	return !l.lost[id]
}

// Heard returns the time of the last message from a gateway that Greet accepted.
func (l *Lessor) Heard(id uuid.UUID) time.Time { return l.runs[id].lastContact }

// Close records that a gateway has disconnected. It retains its attachments as long as a silent
// one, because its silence may be why the connection was closed.
func (l *Lessor) Close(id uuid.UUID) { l.runs[id].connected = false }

// Disown records that an attachment's gateway does not know of it.
func (l *Lessor) Disown(attachment uint64) { l.orphans[attachment] = true }

// Overdue returns the gateways whose connections must be closed because their leases have expired.
// A gateway that resumes then reconnects and learns which attachments have ended.
func (l *Lessor) Overdue(now time.Time) (overdue []uuid.UUID) {
	for id, r := range l.runs {
		if r.connected && (l.lost[id] || l.Silent(now, r.lastContact) > Writer) {
			overdue = append(overdue, id)
		}
	}
	return overdue
}

// Holds reports whether an attachment's gateway is present and may continue to use it.
func (l *Lessor) Holds(now time.Time, a fsm.Attachment) bool { return l.leaseState(now, a) == held }

// Gone reports whether a gateway process would have lost its writable attachments by now.
func (l *Lessor) Gone(now time.Time, g Gateway) bool {
	return l.leaseState(now, fsm.Attachment{Gateway: g.Name, Session: g.Run}) == over
}

// leaseState is the state of an attachment's lease.
type leaseState int

const (
	held     leaseState = iota
	doubtful            // its gateway may be dead, or may return
	over                // the attachment must end
)

// leaseState returns the state of an attachment's lease, and marks the gateway as lost if a reader's
// lease has expired. An unresponsive writer's lease ends early if another process of the same
// gateway is connected.
func (l *Lessor) leaseState(now time.Time, a fsm.Attachment) leaseState {
	r := l.runs[a.Session]
	if r == nil {
		r = new(run)
	}
	silent := l.Silent(now, r.lastContact)
	if a.ReadOnly && silent > wire.ReaderLease {
		l.lost[a.Session] = true
	}
	switch e := l.endings[a.ID]; {
	case l.lost[a.Session], l.orphans[a.ID], !a.ReadOnly && silent > Writer, e != nil && !e.mayBeHeld():
		return over
	case !r.connected, silent > silenceTimeout:
		if l.replaced(a) {
			return over
		}
		return doubtful
	}
	return held
}

// replaced reports whether another process of a writer's gateway is connected. That alone is not
// proof, because an older process's handshake may arrive late. A reader cannot be fenced, so it
// always keeps its full lease.
func (l *Lessor) replaced(a fsm.Attachment) bool {
	if a.ReadOnly {
		return false
	}
	for id, r := range l.runs {
		if r.name == a.Gateway && id != a.Session && r.connected {
			return true
		}
	}
	return false
}

// revoked reports whether a live gateway must release an attachment, because its snapshot is being
// deleted or its reservation has ended.
func revoked(state *fsm.State, a fsm.Attachment) bool {
	if state.Ended(a) {
		return true
	}
	if a.Snapshot == uuid.Nil {
		return false
	}
	snapshot, err := state.SnapshotByUUID(fsm.Root, a.Snapshot, "")
	return err == nil && snapshot.Status == fsm.SnapshotDeleting
}

// Review starts ending the attachments that must end, and retries failed tasks. It examines one
// batch, starting at attachment ID from. The caller continues at next, or starts over later if next
// is 0. copysets is the size of the first range.
func (l *Lessor) Review(now time.Time, state *fsm.State, copysets int, from uint64) (tasks []*Errand, next uint64) {
	if from == 0 {
		l.idle = maps.Clone(l.lost)
		l.seenPlaceholders = 0
		failed := l.failed
		l.failed = nil
		for _, e := range failed {
			tasks = append(tasks, l.send(e)...)
		}
	}
	looked := 0
	for a := range state.AttachmentsFrom(from) {
		looked++
		if looked > reviewed {
			return tasks, a.ID
		}
		delete(l.idle, a.Session)
		if a.IsPlaceholder() {
			l.seenPlaceholders++
			if l.SkipPlaceholders {
				continue
			}
		}
		if l.endings[a.ID] != nil {
			continue
		}
		switch standing := l.leaseState(now, a); {
		case standing == over:
			tasks = append(tasks, l.end(fencing(state, a, copysets))...)
		case standing == held && revoked(state, a):
			tasks = append(tasks, l.end(fencing(state, a, copysets).revoked())...)
		}
	}
	for id := range l.idle { // lost since before the state was read
		if r := l.runs[id]; r == nil || !r.connected {
			delete(l.lost, id)
		}
	}
	l.placeholders = l.seenPlaceholders
	return tasks, 0
}

// Vacate starts ending the attachments of a volume's head that gateway by may override: its own,
// and those of dead gateways. For writers, that includes other processes of the same gateway and
// disks whose reservation has ended. soon reports that the remaining attachments may also end, so
// that waiting is worthwhile.
func (l *Lessor) Vacate(now time.Time, state *fsm.State, copysets int, id chunk.VolumeID, by Gateway) (tasks []*Errand, soon bool) {
	soon = true
	for _, a := range state.Holders(id) {
		standing, disposed := l.leaseState(now, a), state.Ended(a)
		switch {
		case standing == over, a.Session == by.Run, !a.ReadOnly && (a.Gateway == by.Name || disposed):
			tasks = append(tasks, l.fenceNow(state, copysets, a)...)
		case standing == held && !disposed:
			soon = false
		}
	}
	return tasks, soon
}

// Hurry ends an attachment whose lease is over before all others, because a request waits for that. It leaves any
// other attachment alone. After a restore of the metadata, each volume has such an attachment.
func (l *Lessor) Hurry(now time.Time, state *fsm.State, copysets int, a fsm.Attachment) []*Errand {
	if l.leaseState(now, a) != over {
		return nil
	}
	return l.fenceNow(state, copysets, a)
}

// fenceNow ends an attachment without its gateway, and lets the tasks bypass the queues.
func (l *Lessor) fenceNow(state *fsm.State, copysets int, a fsm.Attachment) []*Errand {
	e := l.endings[a.ID]
	if e == nil || e.mayBeHeld() {
		e = fencing(state, a, copysets)
	}
	e.wanted = true
	return l.end(e)
}

// Unfenced returns the number of volumes that still wait for their fence after a restore of the metadata.
func (l *Lessor) Unfenced() int { return l.placeholders }
