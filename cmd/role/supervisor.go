package role

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/chunkserver/store"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/internal/sleep"
)

// The delay before a failed role is restarted doubles from minRestartPause to maxRestartPause. A missing
// directory is checked every minRestartPause.
const (
	minRestartPause = time.Second
	maxRestartPause = 30 * time.Second
)

// A missingError explains why a role must not start on its directory, and what to do.
type missingError string

func (e missingError) Error() string { return string(e) }

// An attempt is one run of a role.
type attempt struct {
	reloaded bool   // the operator has requested it, and so allows an empty directory
	ready    func() // to call when the role accepts requests
	joined   func() // to call when it is a member of the cluster
}

// roleState describes a role of a Node.
type roleState struct {
	State    inventory.State
	Joined   bool      // it runs, and the cluster has admitted it
	Failures int       // since the node started
	Fault    string    // the last failure
	Failed   time.Time // when that was
	Left     bool      `json:",omitempty"` // it is a server that was removed from its cluster
}

// supervisor restarts one role of a Node when it fails, as a service manager would.
type supervisor struct {
	run   func(context.Context, attempt) error
	fatal func(err error, first bool) bool // reports whether the node fails with the role
	log   *slog.Logger

	started chan struct{} // closed when the first run is ready or has failed
	reload  chan struct{} // requests a restart
	retry   chan struct{} // likewise, but does not allow an empty directory

	mu    sync.Mutex
	state roleState
}

func newSupervisor(log *slog.Logger, role, dir string, run func(context.Context, attempt) error) *supervisor {
	return &supervisor{
		run: run, fatal: portTaken, log: log.With("role", role, "dir", dir),
		started: make(chan struct{}), reload: make(chan struct{}, 1), retry: make(chan struct{}, 1),
		state: roleState{State: inventory.Starting},
	}
}

// portTaken reports whether a role's first run has found its port in use.
func portTaken(err error, first bool) bool { return first && errors.As(err, new(*InUseError)) }

// supervise runs the role until ctx ends. It returns the error of a role that was stopping, or a fatal one.
func (s *supervisor) supervise(ctx context.Context) error {
	markStarted := sync.OnceFunc(func() { close(s.started) })
	next := attempt{
		ready: func() {
			s.update(func(r *roleState) { r.State = inventory.Serving })
			markStarted()
		},
		joined: func() { s.update(func(r *roleState) { r.Joined = true }) },
	}
	delays := sleep.Backoff{Min: minRestartPause, Max: maxRestartPause}
	for first := true; ; first = false {
		began := time.Now()
		err := s.run(ctx, next)
		if ctx.Err() != nil {
			return s.stopError(err)
		}
		if s.fatal(err, first) {
			return err
		}
		if next.reloaded || time.Since(began) > maxRestartPause {
			delays.Reset()
		}
		due := s.failed(err, &delays)
		markStarted()
		select {
		case <-ctx.Done():
			return nil
		case <-s.reload:
			next.reloaded = true
		case <-s.retry:
			next.reloaded = false
		case <-due:
			next.reloaded = false
		}
	}
}

// stopError returns the error of a run that ended while the node was stopping, if that makes the stop unclean.
// A role that failed to start had nothing to stop. A broken drive is retried often, and must not make a stop fail by chance.
func (s *supervisor) stopError(err error) error {
	if err == nil || errors.Is(err, context.Canceled) {
		return nil
	}
	if s.current().State != inventory.Serving {
		s.log.Warn("a role has failed to start while the node was stopping", "err", err)
		return nil
	}
	return err
}

// failed records and logs the end of a run. The result fires when the next run is due, and is nil if
// that needs a reload.
func (s *supervisor) failed(err error, delays *sleep.Backoff) <-chan time.Time {
	before := s.current()
	if before.State == inventory.Serving {
		select {
		case <-s.reload: // requested before this failure
		default:
		}
	}
	after := roleState{State: inventory.Failed, Failures: before.Failures + 1, Fault: fmt.Sprint(err), Failed: time.Now()}
	defer s.update(func(r *roleState) { *r = after })
	switch {
	case errors.As(err, new(missingError)):
		after.State = inventory.Missing
		if after.Fault != before.Fault || before.State != inventory.Missing {
			s.log.Error("a role waits for its drive; the node's other roles continue", "err", err)
		}
		return time.After(minRestartPause)
	case errors.Is(err, store.ErrReopen): // the next run rebuilds the database, so the operator only has to wait
		after.State = inventory.Starting
	case errors.Is(err, wire.ErrRolledBack): // likewise, because the next run resyncs
		after.State = inventory.Starting
	case errors.Is(err, cluster.ErrExpelled), errors.Is(err, wire.ErrDuplicate):
		after.Left = errors.Is(err, cluster.ErrExpelled)
		s.log.Warn("a role has stopped permanently; the node's other roles continue", "err", err)
		return nil
	}
	pause := delays.Next()
	s.log.Error("a role has failed; the node's other roles continue", "err", err, "retry", pause)
	return time.After(pause)
}

// requestReload restarts the role at once if it has failed.
func (s *supervisor) requestReload() {
	select {
	case s.reload <- struct{}{}:
	default:
	}
}

// retryNow ends the pause after a failure.
func (s *supervisor) retryNow() {
	select {
	case s.retry <- struct{}{}:
	default:
	}
}

func (s *supervisor) update(change func(*roleState)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change(&s.state)
}

func (s *supervisor) current() roleState {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.state
}
