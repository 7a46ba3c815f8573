// Package cluster implements one member of the metadata cluster: the state machine of package fsm,
// replicated with Raft.
//
// # Overview
//
// [Open] starts a member. The members elect a leader, which alone accepts commands ([Node.Apply])
// and serves linearizable reads ([Node.Read]). Leader-only work runs under [Node.Lead], with a
// context that ends with the leadership. A member's directory contains:
//
//	raft.db          the log, the term and the vote (locked while open)
//	raft.db.journal  the log's last entries; a clean stop removes it (journal.go)
//	snapshots/       the last two Raft snapshots
//	fsm.db           the state as of the last clean stop
//
// A running member maps none of them. Its log and its state are in memory files, so a bad disk can only
// fail a system call (see packages raftlog and snapstore).
//
// The Raft library runs behind package raftguard, which lists its known faults and guards against them.
// That package also lets the leader write its log while its followers do.
//
// # Membership
//
// Raft's replicated configuration is the only authority on membership. It starts as the servers of
// [Config] and then changes one member at a time. [Node.Join] admits a server that is waiting to
// join. The server receives the log, and becomes a voter once it has caught up and the others would
// have a quorum without it. [Node.Remove] removes a member, unless the rest would lose their
// quorum. A removed member learns of its removal and stops, and its directory cannot be opened
// again. Each member announces its own address (addresses.go).
//
// A join and a leave take these steps:
//
//  1. The new server asks a member for the cluster's ID, opens an empty log, and calls JoinServer (cmd/role/server.go).
//  2. The leader checks the server's cluster, format and directory, and adds it without a vote (change.go). The
//     quorum therefore does not wait for its copy of the state.
//  3. The leader makes it a voter once it has caught up (maintain.go). A balancer uses it as soon as it passes /readyz.
//  4. On RemoveServer, the leader checks that the other voters have caught up, and form a quorum (change.go). To leave
//     itself, it hands over the leadership, and forwards the request to its successor.
//  5. The removed server stops, and closes the connections of the requests that a balancer has stamped.
//
// Every connection starts with a handshake (handshake.go) that carries the IDs of the cluster and of
// the member's directory. A member that has lost its directory has lost its votes and acknowledged
// entries, so it is not recognized and must join as a new member.
//
// A cluster that permanently loses its quorum is lost. A new cluster with the same ID can resume
// from a backup ([Node.Backup]) or from one surviving member; [Bootstrap] creates its first member.
// See [fsm.Revive] for how it deals with chunkservers and gateways that have seen later states.
//
// # Invariants
//
//   - An acknowledged command is durable in the logs of a quorum and of its leader, and is in the
//     state of every later leader before that leader serves requests.
//   - fsm.db is never ahead of the log and the snapshots, because an entry is durable before it is
//     applied. Open rejects a directory in which it is ahead: the log has been lost.
//   - fsm.db may be behind. The log is replayed, skipping the entries up to the index that fsm.db
//     stores in each transaction. If the log no longer reaches back that far, fsm.db is first
//     replaced by the newest snapshot.
//   - fsm.db is reused only if it is byte for byte as it was closed. If it is corrupt, unreadable or
//     missing, the state is rebuilt from the newest snapshot and the log (state.go). A member that finds
//     a corrupt record while it runs fails with [ErrRestart], and its next start rebuilds the state too.
//   - A corrupt log, or a corrupt snapshot that the member needs, is a [DamageError]. The member never
//     erases its log, because it would forget its votes and the entries that it has acknowledged.
//   - The log contains only entries that every member has reported it supports (see [fsm.Upgrade]).
//   - A snapshot is exactly the state at its index. It is verified before the log is cut.
//   - A Read waits for a quorum to accept a heartbeat or an entry that was sent after the call, so a
//     leader that was paused serves no stale state (confirm.go). It also waits for the commands that their
//     callers may have abandoned, so it shows the outcome of a change that has timed out (pending.go).
//   - A disk write that fails or hangs is the last. The member acknowledges nothing after it,
//     disconnects, and reports the error on [Node.Failed]. Otherwise its heartbeats, which need no
//     disk, would keep it leader indefinitely.
//   - A corrupt log entry stops the member in the same way, before the entry is applied or
//     replicated (see mark.go).
//   - A leader whose write hangs resigns long before that write fails, once a quorum without it has waited
//     for two seconds (stall.go). It continues as a follower if the write ends in time.
//   - All members have the same state after the same entry. They compare their recent commands and
//     digests of their states, and one that differs from the majority stops permanently (compare.go).
//   - A committed entry is never revoked. If the other members have lost one, a member that has it
//     does not follow them. It stops permanently and preserves its directory.
//
// # Limits
//
//   - In the first seconds of a new cluster, before the members have recorded each other's
//     directory IDs, the loss of a directory is not detected.
//   - Two members are less available than one, because both must run. A cluster passes through that
//     stage when it grows from one to three.
//   - A member that was down while others joined does not vote for them until it has caught up,
//     which can take the Raft library ten seconds. If the leader fails in that time, the election
//     may have to wait.
//   - A leader resigns only if a single write hangs. A disk that completes each write within two seconds
//     delays all commands, but causes no election.
//   - Members trust any peer that can connect to their Raft address.
package cluster

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/cluster/internal/raftguard"
	"github.com/localsnap/localsnap/fsm"
)

var (
	// ErrNotLeader means that this server is not, or no longer, the leader. The request had no
	// effect and should be sent to the leader.
	ErrNotLeader = errors.New("not the leader")
	// ErrUnknown means that the command may have taken effect, or may still do so. The caller may repeat it only
	// if a second copy is harmless: the command is wrapped in an fsm.Once, or its own fields make that copy fail or
	// do nothing. A plain deletion by name, for example, could delete a newer volume.
	ErrUnknown = errors.New("outcome unknown")
	// ErrBusy means that the command timed out waiting for a slow gateway. It had no effect and can
	// be retried.
	ErrBusy = errors.New("the gateway that writes the volume does not answer")
	// ErrRestart is the failure of a member that only has to be closed and opened again.
	ErrRestart = raftguard.ErrStuck

	errClosed  = fmt.Errorf("%w: server is closing", ErrNotLeader)
	errLost    = fmt.Errorf("%w any more", ErrNotLeader)
	errStalled = fmt.Errorf("%w any more: its disk hangs", ErrNotLeader)

	// errResigned must not wrap ErrNotLeader, because the followers may have the request's entry.
	errResigned = fmt.Errorf("%w: the leader's disk hangs", ErrUnknown)
)

// Node is a running member. It is safe for concurrent use.
type Node struct {
	*files
	config  Config
	self    Server
	began   time.Time
	secret  string // see Credential
	stream  *stream
	guards  *raftguard.Guards
	raft    *raft.Raft // guards.Raft
	machine *machine
	yield   func()       // Yield, once
	close   func() error // Close, once

	slots   chan struct{}         // semaphore of requests in flight
	notify  chan bool             // Raft reports gaining or losing leadership
	leaders chan raft.Observation // Raft reports leader changes
	failed  chan error            // see Failed
	closing chan struct{}         // closed when Yield or Close begins
	stopped chan struct{}         // closed when Raft has stopped
	started chan struct{}         // closed when raft is set
	running sync.WaitGroup        // watch, watchStalls, watchRemoval, compare, startJournal, maintain and announceFailure

	addressBook addressBook
	purges      purgeChecks
	batches     batches

	// For reads without a log entry; see confirm.go.
	changes     atomic.Int32 // membership changes in flight
	pending     pendingCommands
	settledTerm atomic.Uint64 // a Raft term in which a barrier of this member has succeeded

	// changing is full while the membership is changed. A wait for a mutex would stop the virtual
	// clock of a test, and the holder may be waiting for a timeout.
	changing  chan struct{}
	admitted  chan struct{} // full if Join has added a server since maintain has last looked
	lastEnds  sync.Map      // member ID -> the farewell that it last sent
	strangers sync.Map      // Raft address -> the ID of another cluster, if the last dial has reached one there

	missingFile atomic.Pointer[string] // see Health
	foreignJoin atomic.Pointer[string] // see Health
	serves      atomic.Bool            // see Serves

	mu         sync.Mutex
	term       *term         // nil unless this member is the leader
	changed    chan struct{} // closed, and replaced, when term changes
	ledUntil   time.Time     // the end of this member's last term
	succession Succession    // of its latest term
}

// maxInFlight is the maximum number of concurrent requests that a Node passes to Raft.
const maxInFlight = 256

// Self returns this member's ID and addresses.
func (n *Node) Self() Server { return n.self }

// Leader returns the leader, if this member knows one. It is current even while this member's disk hangs.
func (n *Node) Leader() (Server, bool) {
	s, ok := n.raftMember(string(n.guards.Leader()))
	if !ok {
		return Server{}, false
	}
	return n.locate(s), true
}

// Term returns this member's Raft term.
func (n *Node) Term() uint64 { return n.raft.CurrentTerm() }

// Failed delivers the error that stopped this member. The member no longer participates in the
// cluster; the caller should close it, and exit unless the error is [ErrRestart].
func (n *Node) Failed() <-chan error { return n.failed }

// Apply replicates and applies a command. It returns the command's value, or the *fsm.Error that
// rejected it. Any other error is ErrNotLeader, ErrUnknown, or the context's error if ctx ended
// before the command was submitted. If ctx ends later, the error wraps both ErrUnknown and the
// context's error.
func (n *Node) Apply(ctx context.Context, c fsm.Command) (any, error) {
	future, err := n.submit(ctx, n.pending.add, func() raft.Future {
		entry, err := n.state.Admit(c)
		if err != nil {
			return unchanged{n.stateError(err)}
		}
		return n.propose(entry)
	})
	if err != nil {
		return nil, fmt.Errorf("apply %T: %w", c, err)
	}
	if u, ok := future.(unchanged); ok {
		return nil, u.why
	}
	result := future.(raft.ApplyFuture).Response().(fsm.Result)
	return result.Value, result.Err
}

// Read calls fn with a state that includes every command acknowledged before the call, and returns
// fn's error. If it returns ErrNotLeader or the context's error instead, fn has not completed.
func (n *Node) Read(ctx context.Context, fn func(*fsm.State) error) error {
	if !n.confirm(ctx) {
		if err := n.barrier(ctx); err != nil {
			return fmt.Errorf("read: %w", err)
		}
	}
	return n.stateError(n.state.ViewContext(ctx, fn))
}

// ReadLocal calls fn with this member's current state, which may be stale.
func (n *Node) ReadLocal(fn func(*fsm.State) error) error {
	return n.stateError(n.state.View(fn))
}

// Peek is like ReadLocal, for a few lookups. [fsm.FSM.Peek] says what fn must not do.
func (n *Node) Peek(fn func(*fsm.State) error) error {
	return n.stateError(n.state.Peek(fn))
}

// RefusedStep returns the last step of a background command that this member has seen refused, if there is one.
func (n *Node) RefusedStep() (fsm.RefusedStep, bool) { return n.state.RefusedStep() }

// stateError returns the error of an access to the state. Corruption stops this member, so the error
// then also tells the caller to ask the next leader.
func (n *Node) stateError(err error) error {
	if errors.Is(n.disk.checkState(err), chunk.ErrDamaged) {
		return fmt.Errorf("%w: %w", ErrNotLeader, forCaller(err))
	}
	return err
}

// barrier commits a new entry and waits until it, and therefore every earlier one, is applied
// locally.
func (n *Node) barrier(ctx context.Context) error {
	term := n.raft.CurrentTerm()
	_, err := n.submit(ctx, untracked, func() raft.Future {
		if !awaitCommands(ctx, n.pending.abandoned()) { // an abandoned command may still wait in a batch, which the barrier would overtake
			return completed{ctx.Err()}
		}
		return n.raft.Barrier(0)
	})
	if err == nil {
		n.settledTerm.Store(term) // if the barrier ran in a later term, this one never matches again
	}
	if !errors.Is(err, ErrUnknown) {
		return err
	}
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return fmt.Errorf("%w: %v", ErrNotLeader, err) // a barrier changes nothing
}

// A tracker records a request that reads must take into account (confirm.go), until complete is called.
type tracker func(caller context.Context) (complete func())

// untracked is the tracker of requests that change neither the state nor the membership.
func untracked(context.Context) (complete func()) { return func() {} }

// submit passes a request to Raft and waits for its outcome. If the error is nil, the returned
// future has succeeded.
func (n *Node) submit(ctx context.Context, track tracker, request func() raft.Future) (raft.Future, error) {
	resigned := n.guards.NextResignation() // before acquire checks the role, so that no resignation is missed
	if err := n.acquire(ctx); err != nil {
		return nil, err
	}
	complete := track(ctx) // before the caller can return

	// Raft's futures do not take a context, so a goroutine waits for each. The slots bound these
	// goroutines, and Close waits for the slots.
	done := make(chan raft.Future, 1)
	go func() {
		defer func() { <-n.slots }()
		future := request()
		_ = n.guards.Wait(future) // the result can be read again
		complete()
		done <- future
	}()
	select {
	case <-ctx.Done():
	case <-resigned:
		return nil, errResigned
	case future := <-done:
		return future, n.outcome(future)
	}
	select {
	case future := <-done: // prefer the result if both are ready
		return future, n.outcome(future)
	default:
		return nil, fmt.Errorf("%w: %w", ErrUnknown, ctx.Err())
	}
}

// acquire takes a request slot. An error means that the request had no effect.
func (n *Node) acquire(ctx context.Context) error {
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	if err := n.refusing(); err != nil {
		return err
	}

	resigned := n.guards.NextResignation()
	if !n.guards.Leads() { // Raft would reject the request too, but only when its disk responds
		return ErrNotLeader
	}
	select {
	case <-resigned:
		return errStalled
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-n.closing:
		return errClosed
	case n.slots <- struct{}{}:
	}
	if err := n.refusing(); err != nil { // check again: drain may have missed this slot
		<-n.slots
		return err
	}
	return nil
}

// refusing returns the reason why the member accepts no more requests, or nil.
func (n *Node) refusing() error {
	select {
	case <-n.closing:
		return errClosed
	case <-n.disk.broken:
		return fmt.Errorf("%w: %w", ErrNotLeader, forCaller(n.disk.err()))
	default:
		return nil
	}
}

// outcome returns the error of a completed request. If the state machine has failed, a request that
// Raft reports as successful may not have been applied.
func (n *Node) outcome(future raft.Future) error {
	err := future.Error()
	if err == nil {
		err = forCaller(n.disk.err())
	}
	return outcome(err)
}

// outcome maps a Raft error to ErrNotLeader or ErrUnknown.
func outcome(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, raft.ErrNotLeader), errors.Is(err, raft.ErrLeadershipTransferInProgress):
		return fmt.Errorf("%w: %w", ErrNotLeader, err) // rejected before it reached any log
	default:
		return fmt.Errorf("%w: %w", ErrUnknown, err)
	}
}

// Yield stops accepting requests, waits for those in flight, and transfers leadership if this
// member has it. The member keeps following and voting until Close.
func (n *Node) Yield() { n.yield() }

// Close yields, stops the member and closes its files. Every step has a timeout, and a healthy
// member closes in well under a second.
func (n *Node) Close() error { return n.close() }
