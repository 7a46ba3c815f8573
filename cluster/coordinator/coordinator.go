// Package coordinator implements the work that only the metadata leader does. It maintains sessions
// with chunkservers and gateways, applies copyset decisions, grants attachments, snapshots volumes
// that are being written, and runs background jobs.
//
// # Overview
//
// All work belongs to a term, which starts when this server is the leader and has applied all
// earlier log entries, and ends when it loses leadership. A [leader] holds only soft state, such as
// sessions and heartbeat times. Durable state is in the metadata (package fsm), so the next leader
// resumes the work: chunkservers and gateways reconnect to it, and it finds the unfinished jobs in
// the metadata. Each field of a leader is one component, with a file of its own. duty.go lists all
// background work.
//
// # Invariants
//
//   - Jobs act only on committed state, and their operations are idempotent and safe to delay. A
//     deposed leader that has not noticed yet does no harm.
//   - A snapshot of a volume with a writer is committed after the writer has switched to the next
//     sequence number and its earlier writes have completed. If the commit fails, the writer is
//     ahead of the metadata until it is cut again, resumes or detaches. The writer never waits. A
//     request that is rejected, or whose snapshot exists, does not affect the writer.
//   - I/O waits for the leader only after a chunkserver failure. A configuration is committed
//     first, and takes effect once any member receives it (package replica).
//
// # Decisions made elsewhere
//
// Package fleet derives copyset configurations from heartbeats and their absence. This package
// commits them in one batch, if the metadata is unchanged, and then notifies members and gateways.
//
// Package lease likewise decides which gateway holds a volume, and what must happen before another
// may take it over. Package nodes checks the operator's jobs on nodes and drives, and picks their steps.
package coordinator

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"sync"
	"time"

	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/cluster/copyspace"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/sleep"
	"github.com/localsnap/localsnap/internal/timebudget"
)

// Config configures a Coordinator.
type Config struct {
	Node *cluster.Node
	Log  *slog.Logger

	// Patience is how long a chunkserver may be silent before its copysets continue without it,
	// provided that enough replicas remain. The default is defaultPatience.
	Patience time.Duration

	// ReplaceAfter is how long a chunkserver may be down, across leader changes, before its
	// replicas are rebuilt elsewhere. The default is defaultReplaceAfter.
	ReplaceAfter time.Duration

	// KeepSlowDisks leaves a disk in service although it is much slower than the others of its class.
	KeepSlowDisks bool

	// Undo is the default retention of the snapshot that preserves a volume's content before a
	// rollback. Zero disables that snapshot, and nil means one day.
	Undo *time.Duration

	// Gather is how long a new cluster waits after the latest registration before placing its
	// replicas on fewer than three machines. Waiting avoids moving them later.
	Gather time.Duration

	// StateLimit is the size of the state, in bytes, from which the leader refuses new volumes, snapshots and clones.
	// The default is MaxStateLimit.
	StateLimit uint64
}

// defaultReplaceAfter is longer than a machine takes to reboot.
const defaultReplaceAfter = 10 * time.Minute

// defaultPatience is four heartbeat intervals.
const defaultPatience = timebudget.Patience

// Coordinator runs the leader's work on this server. Its methods may be called at any time. Those
// that need leadership return cluster.ErrNotLeader without it.
type Coordinator struct {
	cluster.Membership

	cfg  Config
	node *cluster.Node
	log  *slog.Logger

	copyLedger *copyspace.Ledger
	yields     yieldLimit

	mu     sync.Mutex
	leader *leader // nil unless this server is the leader
}

// New returns a Coordinator. The caller must call Run.
func New(cfg Config) *Coordinator {
	cfg.Patience = cmp.Or(cfg.Patience, defaultPatience)
	cfg.ReplaceAfter = cmp.Or(cfg.ReplaceAfter, defaultReplaceAfter)
	cfg.StateLimit = cmp.Or(cfg.StateLimit, MaxStateLimit)
	return &Coordinator{Membership: cfg.Node, cfg: cfg, node: cfg.Node, log: cfg.Log, copyLedger: copyspace.NewLedger()}
}

// Run serves chunkservers and gateways on control, and runs a term whenever this server is the
// leader, until ctx is canceled.
func (c *Coordinator) Run(ctx context.Context, control net.Listener) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var leading sync.WaitGroup
	leading.Go(func() { c.node.Lead(ctx, c.lead) })
	sessions := wire.Server{Accept: c.accept, Log: c.log}
	err := sessions.Serve(ctx, control)
	cancel()
	leading.Wait()
	if err != nil {
		return fmt.Errorf("control plane: %w", err)
	}
	return nil
}

// lead runs one term.
func (c *Coordinator) lead(ctx context.Context) {
	l, err := newLeader(ctx, c.cfg)
	for err != nil {
		c.log.Warn("cannot start the leader's term, retrying", "err", err)
		if sleep.For(ctx, time.Second) != nil {
			return
		}
		l, err = newLeader(ctx, c.cfg)
	}
	c.copyLedger.BeginTerm()
	c.setLeader(l)
	l.run()
	c.setLeader(nil)
	l.closeSessions()
}

func (c *Coordinator) setLeader(l *leader) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.leader = l
}

// current returns the current term's leader, or cluster.ErrNotLeader.
func (c *Coordinator) current() (*leader, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.leader == nil {
		return nil, cluster.ErrNotLeader
	}
	return c.leader, nil
}

// accept admits or rejects a connection from a chunkserver or gateway.
func (c *Coordinator) accept(conn *wire.Conn, hello wire.Hello) (wire.Handler, error) {
	l, err := c.current()
	if err != nil {
		leader, _ := c.node.Leader()
		return nil, wire.NotLeader(leader.Control)
	}
	return l.accept(conn, hello)
}

// Do executes a user's command and returns its result. A rejected command returns an *fsm.Error.
func (c *Coordinator) Do(ctx context.Context, command fsm.Command) (any, error) {
	l, err := c.current()
	if err != nil {
		return nil, err
	}
	value, err := l.do(ctx, command)
	if fsm.LeavesWork(command) {
		l.wakeSoon()
	}
	return value, err
}

// Read calls fn with a state that reflects every command acknowledged so far.
func (c *Coordinator) Read(ctx context.Context, fn func(*fsm.State) error) error {
	err := c.node.Read(ctx, fn)
	if refused(err, fsm.Unverified) {
		if l, notLeader := c.current(); notLeader == nil {
			l.awaitedVolumes.note(err) // for the client's retry
		}
	}
	return err
}

// Backup writes a copy of the state that reflects every command acknowledged so far.
func (c *Coordinator) Backup(ctx context.Context, w io.Writer) error { return c.node.Backup(ctx, w) }

// ReadLocal calls fn with this server's state, which may be stale. It does not require leadership.
func (c *Coordinator) ReadLocal(fn func(*fsm.State) error) error { return c.node.ReadLocal(fn) }

// Peek is like ReadLocal, for a few lookups. [fsm.FSM.Peek] says what fn must not do.
func (c *Coordinator) Peek(fn func(*fsm.State) error) error { return c.node.Peek(fn) }

// Leader returns the leader's API address, if known, and whether this server is the leader. A
// server whose term has not started yet is reported as unknown.
func (c *Coordinator) Leader() (apiAddress string, self, known bool) {
	if _, err := c.current(); err == nil {
		return c.node.Self().API, true, true
	}
	leader, ok := c.node.Leader()
	if !ok || leader.ID == c.node.Self().ID || !c.node.Serves() {
		return "", false, false
	}
	return leader.API, false, true
}

// Leadership returns the ID and the Raft term of the leader. The ID is empty if this server knows none.
func (c *Coordinator) Leadership() (leader string, term uint64) {
	term = c.node.Term() // first, so that a former leader never gets its successor's term
	server, _ := c.node.Leader()
	return server.ID, term
}

// Self returns this server.
func (c *Coordinator) Self() cluster.Server { return c.node.Self() }

// Servers returns the metadata servers, without querying them.
func (c *Coordinator) Servers() []cluster.Server { return c.node.Servers() }
