package coordinator

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/google/uuid"
	"golang.org/x/sync/semaphore"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/cluster/fleet"
	"github.com/localsnap/localsnap/fsm"
)

// leader owns the components that run during a term. Each depends only on those listed before it.
type leader struct {
	*term
	undo *time.Duration // see Config

	chunkservers     *chunkservers // chunkserver sessions and requests
	gateways         *gateways     // gateway sessions and leases
	reconciler       *reconciler   // copyset configurations
	writers          *writers      // snapshots of volumes that are being written
	scheduler        *scheduler    // periodic tasks
	chunkJobs        *chunkJobs    // flatten and purge jobs
	flattens, purges *jobs         // their schedulers
	schedules, moves *jobs         // scheduled snapshots, and the last step of moves
	spaces           *spaces       // space usage
	plainTexts       *plainTexts   // encrypted volumes without a LUKS header
	nodes            *machines     // nodes, drives and their jobs
	election         *election     // the note about this term's start

	userDeletions *semaphore.Weighted // see createStandby
}

// newLeader starts a term. A cluster's first term assigns the cluster ID.
func newLeader(ctx context.Context, cfg Config) (*leader, error) {
	unrecorded := cfg.Node.QuietBeforeTerm()
	proposed := uuid.New()
	value, err := cfg.Node.Apply(ctx, fsm.InitCluster{Time: now(), Settings: fsm.DefaultSettings(proposed)})
	if err != nil {
		return nil, fmt.Errorf("initialize the cluster ID: %w", err)
	}
	t := &term{
		ctx: ctx, node: cfg.Node, log: cfg.Log, cluster: value.(fsm.Settings).Cluster, stateLimit: cfg.StateLimit,
		wakeWanted: make(chan struct{}, 1), conns: make(map[*wire.Conn]struct{}),
	}
	l := &leader{term: t, undo: cfg.Undo, userDeletions: semaphore.NewWeighted(1)}
	l.chunkservers = newChunkservers(t, fleet.Config{
		Copies: copies, Copysets: poolSize, ReplicasPerDisk: replicasPerDisk,
		Patience: cfg.Patience, ReplaceAfter: cfg.ReplaceAfter, Gather: cfg.Gather,
		KeepSlowDisks: cfg.KeepSlowDisks, Unrecorded: unrecorded,
	})
	l.gateways = newGateways(t, l.chunkservers)
	l.reconciler = &reconciler{chunkservers: l.chunkservers, gateways: l.gateways}
	l.writers = &writers{term: t, gateways: l.gateways}
	l.scheduler = &scheduler{term: t, chunkservers: l.chunkservers, writers: l.writers}
	l.chunkJobs = newChunkJobs(t, l.chunkservers)
	l.flattens = newJobs(t, "flatten", maxJobs, (*fsm.State).Flattening, l.chunkJobs.flatten)
	l.purges = newJobs(t, "purge", maxPurges, (*fsm.State).Purges, l.chunkJobs.purge)
	l.schedules = newJobs(t, "scheduled snapshot", maxScheduled, l.scheduler.due, l.scheduler.runSchedule)
	l.moves = newJobs(t, "move", maxPurges, (*fsm.State).Swapped, l.finishMove)
	l.spaces = newSpaces(t, l.chunkservers)
	l.plainTexts = newPlainTexts(t, l.chunkservers)
	l.nodes = newMachines(l.chunkservers, l.gateways)
	l.election = newElection(cfg.Node, t.cluster == proposed)
	// Load the copysets now, so that requests to all of them do not see an empty pool.
	if err := l.reconciler.reload(); err != nil {
		return nil, fmt.Errorf("read the copysets: %w", err)
	}
	return l, nil
}

// run performs all duties, and returns when the term has ended and they have stopped.
func (l *leader) run() {
	var running sync.WaitGroup
	running.Go(l.paceWakeups)
	for _, d := range l.duties() {
		running.Go(func() { l.perform(d) })
	}
	running.Wait()

	for _, j := range []*jobs{l.schedules, l.flattens, l.purges, l.moves} {
		j.close()
	}
	l.reconciler.requests.Wait()
	l.gateways.wait()
}

// stayAwake records that this process is running. See package awake.
func (l *leader) stayAwake(context.Context) error {
	l.chunkservers.markRunning()
	l.gateways.markRunning()
	return nil
}

// accept starts a session.
func (l *leader) accept(conn *wire.Conn, hello wire.Hello) (handler wire.Handler, err error) {
	switch {
	case hello.Role == wire.RoleChunkserver: // a foreign one is rejected at registration, when its address is known
		handler = &chunkserver{of: l.chunkservers, chunkJobs: l.chunkJobs, conn: conn, cluster: hello.Cluster, Session: fleet.NewSession()}
	case hello.Cluster != "" && hello.Cluster != l.cluster.String():
		err = fmt.Errorf("%w: caller belongs to cluster %s, not %s", wire.ErrForeign, hello.Cluster, l.cluster)
	case hello.Role == wire.RoleGateway:
		handler, err = l.gateways.admit(conn, hello.Session)
	default:
		err = fmt.Errorf("%w: role %q cannot open a session with the metadata leader", chunk.ErrInvalid, hello.Role)
	}
	if err != nil {
		return nil, err
	}
	return handler, l.remember(conn)
}
