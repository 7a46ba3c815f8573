package role

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"

	"github.com/localsnap/localsnap/api"
	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/events"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/cluster/coordinator"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/timebudget"
)

// startupHold bounds how long a starting server holds a command that is too new for the
// metadata format. It is half of the API's request timeout.
const startupHold = timebudget.Request / 2

// metadata is the coordinator as the API sees it, with the server's startup state.
type metadata struct {
	*coordinator.Coordinator
	api.Credentials
	*serverGateway
	streamReports

	runsMoves  bool
	moveQueued chan struct{} // see WakeMover
	watcher    *events.Watcher
	recorder   *api.Recorder
	ready      chan struct{}         // closed when startup has finished
	delayed    atomic.Pointer[error] // why startup is delayed; nil if it is not
}

// Watch returns what this server has observed as the leader.
func (m *metadata) Watch() (client.WatchReply, error) {
	reply, err := m.watcher.Watch()
	reply.Streams = m.currentStreams()
	return reply, err
}

// Recorder returns the recorder of this server's history.
func (m *metadata) Recorder() *api.Recorder { return m.recorder }

// Quorum returns this server's own view of the metadata servers.
func (m *metadata) Quorum() client.QuorumReply { return m.watcher.Quorum() }

// Ready returns nil once startup has finished, and otherwise the reason that /readyz reports.
func (m *metadata) Ready() error {
	select {
	case <-m.ready:
		return nil
	default:
	}
	if reason := m.delayed.Load(); reason != nil {
		return *reason
	}
	return errors.New("the server is starting")
}

// Do executes a command. During startup it retries a command that is too new for the metadata
// format once startup has finished, for clients that do not check readiness first.
func (m *metadata) Do(ctx context.Context, c fsm.Command) (any, error) {
	starting := m.Ready() != nil
	value, err := m.Coordinator.Do(ctx, c)
	if refusal := (*fsm.Error)(nil); !starting || !errors.As(err, &refusal) || refusal.Kind != fsm.Unsupported {
		return value, err
	}
	hold, cancel := context.WithTimeout(ctx, startupHold)
	defer cancel()
	select {
	case <-m.ready:
		return m.Coordinator.Do(ctx, c)
	case <-hold.Done():
		return value, err
	}
}

// finishStartup waits for the metadata format and then marks the server ready.
//
// It calls s.Ready at that point, or earlier if a new cluster is waiting for another member.
// Operators start servers one after the other, so a service manager that waited for the others
// would time out. The last server to start reaches all members, so it does wait.
func (s *Server) finishStartup(ctx context.Context) {
	notify := sync.OnceFunc(func() { notifyReady(s.Ready) })
	s.node.AwaitFormat(ctx, func(reason error) {
		level, message, unready := slog.LevelError, "this server serves no requests", reason
		if !errors.Is(reason, cluster.ErrTooOld) {
			level, message = slog.LevelInfo, "the new cluster is not initialized yet"
			unready = fmt.Errorf("the new cluster is not initialized: %w", reason)
		}

		if last := s.metadata.delayed.Swap(&unready); last == nil || (*last).Error() != unready.Error() {
			s.log.Log(ctx, level, message, "reason", reason)
		}
		notify()
	})
	if ctx.Err() == nil {
		close(s.metadata.ready)
		notify()
	}
}
