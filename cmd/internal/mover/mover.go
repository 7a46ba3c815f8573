// Package mover moves a volume to another pool while it is in use. It is a client of the cluster: the
// metadata chooses the steps and guards the swap (fsm/move.go), and the mover copies through a gateway.
//
// A round takes a snapshot and copies all snapshots up to that one. The first round also compares the copy with
// the volume. Further rounds catch up with the writer until one is short, and the last runs while the writer is
// paused. The mover has no durable state, so it can be killed at any point and resumed on any machine.
// A [Worker] runs the moves that the operator has left to the nodes.
//
// # The path of a move
//
//  1. The leader creates a hidden target volume in the new pool, and hands out one step for each snapshot (fsm/move.go).
//  2. A node claims the move under a lease (fsm/movejob.go), or localsnap volume move runs it. The mover copies the changed
//     ranges at the snapshot's own sequence number, so every lineage of the source is valid for the target. It writes only
//     bytes that the leader has granted (package copyspace). It copies ranges again that become unreadable in the
//     target (fsm/moverepair.go).
//  3. The leader makes the disk yield, as in a live migration (coordinator/move.go). After the last copy, one command gives
//     the volume the target's internal ID. Clients keep seeing its first ID.
//  4. The leader stores a tombstone in both pools, admits the disk again, and purges the old data. Restored metadata
//     finds the moved volume through those tombstones (fsm/tombstone.go).
package mover

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/dustin/go-humanize/english"
	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/cluster/copyspace"
	"github.com/localsnap/localsnap/internal/bytesize"
	"github.com/localsnap/localsnap/internal/sleep"
)

const (
	// maxAttempts is the number of pauses after which a run gives up.
	maxAttempts = 3

	// maxRepairs is the number of times that a run meets unreadable data in the copy before it gives up. One
	// fault counts several times, because the drives take seconds to report it and its end.
	maxRepairs = 30

	// maxThrottle is how long a run may slow the writer.
	maxThrottle = time.Minute
	// minBandwidth is the lowest throttle, in bytes per second.
	minBandwidth = 256 << 10

	// renewPeriod is the interval of the mover's reports to the leader.
	renewPeriod = 2 * time.Second
	// idleRequests is the number of other clients' requests per renewPeriod up to which a cluster is idle.
	idleRequests = 4

	// reportTimeout bounds the report that a run has ended, and exitTimeout the same in a process that is stopping.
	reportTimeout = 30 * time.Second
	exitTimeout   = 2 * time.Second
)

// ErrUnfinished wraps an error after which the move must be resumed or canceled.
var ErrUnfinished = errors.New("the move is unfinished")

// Mover is one run of a move. Set its exported fields, and call Run once.
type Mover struct {
	API      *client.Client // with the rights of an administrator
	Open     func(ctx context.Context, export string) (nbd.Device, error)
	Patience time.Duration // how long to retry while a gateway or the leader is unreachable
	Note     func(string)  // receives messages for the operator
	Fill     bool          // see client.PlanCopyRequest

	run     client.MoveRun
	reached bool // the gateway has opened an export of this cluster
	repairs int  // see maxRepairs

	space       *copyspace.Meter // admits the writes of all steps
	reservation string           // of the current step

	total, done atomic.Uint64 // see Progress
	busy        atomic.Bool   // other clients use the cluster

	mu          sync.Mutex // guards the fields below
	position    client.MovePosition
	note        string    // the latest message for the operator
	bandwidth   uint64    // of the throttle; 0 for none
	throttleEnd time.Time // zero until the first throttle
}

// Result describes a finished move.
type Result struct {
	Moved bool          // false if the volume was in place already
	Pause time.Duration // from the request that paused the writer until the swap
}

// Progress returns an estimate of the bytes to copy and compare, and the bytes done. It may be called
// during Run.
func (m *Mover) Progress() (total, done uint64) {
	done = m.done.Load()
	return max(m.total.Load(), done+done/100), done
}

// call sends an API request with m.Patience as its timeout.
func call[Request, Reply any](ctx context.Context, m *Mover, do func(context.Context, Request) (Reply, error), request Request) (Reply, error) {
	ctx, cancel := m.patiently(ctx)
	defer cancel()
	return do(ctx, request)
}

var errTimeout = errors.New("the cluster has not completed a request in time: run localsnap doctor")

func (m *Mover) patiently(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeoutCause(ctx, m.Patience, errTimeout)
}

// Run moves a volume to a pool, or resumes that move.
func (m *Mover) Run(ctx context.Context, volume, pool string) (Result, error) {
	if err := m.reachGateway(ctx); err != nil {
		return Result{}, err
	}
	request := client.BeginMoveRequest{File: volume, Pool: pool, Mover: uuid.NewString(), Fill: m.Fill}
	begun, err := call(ctx, m, m.API.BeginMove, request)
	if err != nil || begun.Target == 0 {
		return Result{}, err
	}
	for _, text := range Caveats(volume, pool, begun) {
		m.Note(text)
	}
	m.total.Store(2*begun.Bytes - begun.Copied)
	return m.resume(ctx, client.MoveRun{Target: begun.Target, Mover: request.Mover})
}

// Caveats returns what the operator should know about a move that has begun.
func Caveats(volume, pool string, begun client.BeginMoveReply) (notes []string) {
	if begun.Inherited > 0 {
		notes = append(notes, fmt.Sprintf("%s is a clone and becomes independent, which takes up to %s more space per replica", volume, bytesize.About(begun.Inherited)))
	}
	if begun.Shared > 0 {
		notes = append(notes, fmt.Sprintf("%s gets its own copy of %s that it shares with other volumes, so it needs %s per replica in pool %s",
			volume, bytesize.About(begun.Shared), bytesize.About(begun.Bytes), pool))
	}
	if begun.Replicas < begun.OldReplicas {
		notes = append(notes, fmt.Sprintf("pool %s has fewer replicas: %s will have %d instead of %d", pool, volume, begun.Replicas, begun.OldReplicas))
	}
	return notes
}

// resume continues a move for which the metadata names this run as the mover.
func (m *Mover) resume(ctx context.Context, run client.MoveRun) (Result, error) {
	m.run = run
	m.space = copyspace.NewMeter(m.askForSpace)

	ctx, stop := context.WithCancel(ctx)
	var renewing sync.WaitGroup
	defer renewing.Wait()
	defer stop()
	renewing.Go(func() { m.keepRenewing(ctx) })

	pause, err := m.finish(ctx)
	if err != nil && !client.Refused(err, client.NotExist) { // otherwise another command is in charge
		err = unfinishedError{err}
	}
	return Result{Moved: err == nil, Pause: pause}, err
}

// unfinishedError is the cause of an ErrUnfinished.
type unfinishedError struct{ cause error }

func (e unfinishedError) Error() string   { return e.cause.Error() + "; " + ErrUnfinished.Error() }
func (e unfinishedError) Unwrap() []error { return []error{e.cause, ErrUnfinished} }

// Stop records that a run has ended with err, so that the cluster shows the move as stopped or as failed. ctx
// is that of the run. If the report is lost, the lease lapses.
func (m *Mover) Stop(ctx context.Context, err error) {
	unfinished, ok := errors.AsType[unfinishedError](err)
	if !ok {
		return
	}
	var request client.StopMoveRequest
	if ctx.Err() == nil {
		request.Failure, request.Differs = describe(unfinished.cause), errors.Is(err, ErrDiffers)
	}
	m.sendStop(ctx, request)
}

func (m *Mover) sendStop(ctx context.Context, request client.StopMoveRequest) {
	timeout := reportTimeout
	if ctx.Err() != nil {
		timeout = exitTimeout
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), timeout)
	defer cancel()
	request.MoveRun = m.run
	_ = m.API.StopMove(ctx, request) // see Stop
}

// describe returns the text of a failure, without the API's action and code.
func describe(err error) string {
	if refused, ok := errors.AsType[*client.Error](err); ok && refused.Detail != "" {
		return shorten(refused.Detail)
	}
	return shorten(strings.TrimSuffix(err.Error(), gatewayFlagAdvice)) // the operator cannot give a node that flag
}

// shorten cuts a text, so that it fits into a request.
func shorten(text string) string { return fmt.Sprintf("%.500s", text) }

// announce passes a message to the operator, also through the leader.
func (m *Mover) announce(text string) {
	m.setNote(text)
	m.Note(text)
}

func (m *Mover) setNote(text string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.note = shorten(text)
}

// askForSpace implements copyspace.Ask.
func (m *Mover) askForSpace(ctx context.Context, least, most uint64) (uint64, error) {
	granted, err := m.API.GrantCopy(ctx, client.GrantCopyRequest{User: "root", UUID: m.reservation, Least: least, Most: most, Fill: m.Fill})
	// If the step has lost its reservation, the gateway rejects the write.
	if client.Refused(err, client.NotExist) {
		return most, nil
	}
	return granted.Bytes, err
}

// finish copies the volume and swaps it. It returns the duration of the last pause.
func (m *Mover) finish(ctx context.Context) (time.Duration, error) {
	for attempt := 1; ; attempt++ {
		obstacle, err := m.catchUp(ctx)
		began := time.Now()
		if err == nil && obstacle == "" {
			obstacle, err = m.swap(ctx)
		}
		if err != nil || obstacle == "" {
			return time.Since(began), err
		}
		if attempt == maxAttempts {
			return 0, fmt.Errorf("%s to switch to the new pool have failed, the last because %s", english.Plural(maxAttempts, "attempt", ""), obstacle)
		}
		m.announce("cannot switch to the new pool yet, because " + obstacle)
		if err := sleep.For(ctx, shortRound); err != nil { // the writer completes the requests that have waited
			return 0, err
		}
	}
}

// catchUp copies rounds until the next one should fit into a pause. It returns an obstacle if the writer
// stays ahead.
func (m *Mover) catchUp(ctx context.Context) (obstacle string, err error) {
	var previous time.Duration
	for {
		began, before := time.Now(), m.done.Load()
		if err := m.round(ctx); err != nil {
			return "", err
		}
		last := roundCost{time.Since(began), m.done.Load() - before}
		waited, err := m.awaitOthers(ctx)
		if err != nil {
			return "", err
		}
		if waited {
			previous = 0 // the next round is not comparable
			continue
		}
		switch decide(last, previous, m.mayThrottle()) {
		case pauseWriter:
			return "", nil
		case giveUp:
			return "the volume is written faster than it can be copied (localsnap volume limit can slow it)", nil
		case slowWriter:
			m.throttle(ctx, last.rate()/4)
		}
		previous = last.took
	}
}

// awaitOthers waits until only the writer keeps the volume from being swapped, or until the copy needs a repair.
func (m *Mover) awaitOthers(ctx context.Context) (waited bool, err error) {
	for noted := ""; ; {
		found, err := call(ctx, m, m.API.PauseMove, client.PauseMoveRequest{MoveRun: m.run, DryRun: true})
		if err != nil || found.Obstacle == "" {
			if noted != "" {
				m.setNote("")
			}
			return noted != "", err
		}
		m.mu.Lock()
		m.bandwidth = 0
		m.mu.Unlock()
		if found.Damaged {
			return true, m.prepareRepair(ctx, errors.New(found.Obstacle))
		}
		if found.Obstacle != noted {
			noted = found.Obstacle
			m.announce("waiting, because " + noted)
		}
		if err := sleep.For(ctx, renewPeriod); err != nil {
			return true, err
		}
	}
}

// prepareRepair gives the drives time to report unreadable data in the copy. The next step then repairs it.
func (m *Mover) prepareRepair(ctx context.Context, cause error) error {
	m.repairs++
	if m.repairs > maxRepairs {
		return fmt.Errorf("copying again has not helped, because %w (see localsnap doctor)", cause)
	}
	if m.repairs == 1 {
		m.announce(fmt.Sprintf("copying a range again, because %v", cause))
	}
	return sleep.For(ctx, renewPeriod)
}

// swap pauses the writer, copies the last round, and swaps the volume with its copy.
func (m *Mover) swap(ctx context.Context) (obstacle string, err error) {
	paused, err := call(ctx, m, m.API.PauseMove, client.PauseMoveRequest{MoveRun: m.run})
	if err != nil || paused.Obstacle != "" {
		return paused.Obstacle, err
	}
	if err := m.round(ctx); err != nil {
		return "", err
	}
	swapped, err := call(ctx, m, m.API.SwapMove, m.run)
	return swapped.Obstacle, err
}

// mayThrottle reports whether the run has time left in which it may slow the writer.
func (m *Mover) mayThrottle() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.throttleEnd.IsZero() || time.Now().Before(m.throttleEnd)
}

// throttle limits the writer to a number of bytes per second.
func (m *Mover) throttle(ctx context.Context, bandwidth uint64) {
	bandwidth = max(bandwidth, minBandwidth)
	m.mu.Lock()
	first := m.throttleEnd.IsZero()
	if first {
		m.throttleEnd = time.Now().Add(maxThrottle - 3*renewPeriod) // the leader and the gateway apply it for that much longer
	}
	m.bandwidth = bandwidth
	m.mu.Unlock()
	if first {
		m.announce(fmt.Sprintf("slowing the volume to %s/s for at most a minute, so that the copy can catch up", bytesize.About(bandwidth)))
	}
	m.renew(ctx)
}

// keepRenewing reports to the leader until ctx ends, and finds out whether the cluster is busy.
func (m *Mover) keepRenewing(ctx context.Context) {
	for before := m.renew(ctx); sleep.For(ctx, renewPeriod) == nil; {
		now := m.renew(ctx)
		m.busy.Store(now < before || now > before+idleRequests)
		before = now
	}
}

// renew saves the position, extends the lease and the throttle, and returns client.RenewMoveReply.Requests. A failure is
// harmless, and the next step reports one that lasts.
func (m *Mover) renew(ctx context.Context) (requests uint64) {
	m.mu.Lock()
	request := client.RenewMoveRequest{MovePosition: m.position, Note: m.note}
	if time.Now().Before(m.throttleEnd) {
		request.Bandwidth = m.bandwidth
	}
	m.mu.Unlock()
	request.MoveRun = m.run
	request.Total, request.Done = m.Progress()
	ctx, cancel := context.WithTimeout(ctx, renewPeriod)
	defer cancel()
	reply, _ := m.API.RenewMove(ctx, request)
	return reply.Requests
}
