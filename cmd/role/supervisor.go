package role

import (
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/internal/backoff"
)

// The delay before a failed role is restarted doubles from minRestartPause to maxRestartPause.
const (
	minRestartPause = time.Second
	maxRestartPause = 30 * time.Second
)

// supervisor restarts one role of a Node when it fails, as a service manager would.
//
// It does not restart a role whose directory has become empty. That happens when the operator unmounts
// a failed disk, and the role would then fill the file system below the mount point.
type supervisor struct {
	dir   string
	run   func(ctx context.Context, ready func()) error
	alone bool // the node has no other role, so it fails with this one
	log   *slog.Logger

	started chan struct{} // closed when the first run is ready or has failed
	reload  chan struct{} // requests a restart, even on an empty directory
}

func newSupervisor(log *slog.Logger, role, dir string, run func(context.Context, func()) error) *supervisor {
	return &supervisor{dir: dir, run: run, log: log.With("role", role, "dir", dir), started: make(chan struct{}), reload: make(chan struct{}, 1)}
}

// supervise runs the role until ctx ends. It returns the error of a role that was stopping, or one
// that the node cannot continue after.
func (s *supervisor) supervise(ctx context.Context) error {
	markStarted := sync.OnceFunc(func() { close(s.started) })
	mayBeEmpty := isEmpty(s.dir)
	delays := backoff.Delays{Min: minRestartPause, Max: maxRestartPause}
	for first := true; ; first = false {
		began, served := time.Now(), new(atomic.Bool)
		err := s.run(ctx, func() { served.Store(true); markStarted() })
		switch {
		case ctx.Err() != nil && errors.Is(err, context.Canceled): // it was still starting
			return nil
		case ctx.Err() != nil, s.alone && !errors.As(err, new(*unmountedError)), first && errors.As(err, new(*InUseError)):
			return err
		}
		if served.Load() {
			mayBeEmpty = false
			select {
			case <-s.reload: // requested before this failure
			default:
			}
		}
		if time.Since(began) > maxRestartPause {
			delays.Reset()
		}
		pause := delays.Next()
		var retry <-chan time.Time
		if errors.Is(err, cluster.ErrExpelled) || errors.Is(err, wire.ErrDuplicate) {
			s.log.Warn("a role has stopped permanently; the node's other roles continue", "err", err)
		} else {
			s.log.Error("a role has failed; the node's other roles continue", "err", err, "retry", pause)
			retry = time.After(pause)
		}
		markStarted()
		for waiting := true; waiting; {
			select {
			case <-ctx.Done():
				return nil
			case <-s.reload:
				waiting, mayBeEmpty = false, isEmpty(s.dir)
				delays.Reset()
			case <-retry:
				waiting = !mayBeEmpty && isEmpty(s.dir)
				if waiting {
					s.log.Warn("the role's directory is now empty: mount a disk there, then run systemctl reload localsnap-node")
				}
			}
		}
	}
}

// isEmpty reports whether dir is missing or has no entries, except that of a new ext4 file system.
func isEmpty(dir string) bool {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return errors.Is(err, fs.ErrNotExist)
	}
	return !slices.ContainsFunc(entries, func(e fs.DirEntry) bool { return e.Name() != "lost+found" })
}
