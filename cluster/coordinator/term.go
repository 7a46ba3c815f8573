package coordinator

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/sleep"
)

// term is one period of leadership, with the state that all components share.
type term struct {
	ctx        context.Context // canceled when leadership is lost
	node       *cluster.Node
	log        *slog.Logger
	cluster    uuid.UUID
	stateLimit uint64        // see Config
	wakeWanted chan struct{} // full if wakeSoon has been called since the last wakeup
	waits      waits         // the requests that wait for gateways and obstacles
	record     dutyRecord

	awaitedVolumes awaitedVolumes

	neverRestored atomic.Bool // set by checkIDsKnown; a restore happens only before a cluster starts
	accepted      atomic.Bool // set by checkAccepted, and lasts for the same reason

	guard   sync.Mutex              // guards the fields below
	conns   map[*wire.Conn]struct{} // of all sessions
	wakeups []chan struct{}         // see onChange
}

// now returns the wall-clock time for commands, in Unix microseconds.
func now() uint64 { return uint64(time.Now().UnixMicro()) }

// onChange returns the wakeup of a duty that must notice changes, such as commands. Each call of wake signals it.
func (t *term) onChange() chan struct{} {
	wakeup := make(chan struct{}, 1)
	t.guard.Lock()
	defer t.guard.Unlock()
	t.wakeups = append(t.wakeups, wakeup)
	return wakeup
}

// wake wakes all duties that wait for a change.
func (t *term) wake() {
	t.guard.Lock()
	defer t.guard.Unlock()
	for _, bell := range t.wakeups {
		signal(bell)
	}
}

// signal fills a channel with room for one signal, unless it is already full.
func signal(bell chan<- struct{}) {
	select {
	case bell <- struct{}{}:
	default:
	}
}

// wakePeriod is the least time between two wakeups by wakeSoon. A pass of all duties costs more than a command.
const wakePeriod = 25 * time.Millisecond

// wakeSoon is wake for events that clients can cause at any rate. It acts at once on a quiet leader, and
// within wakePeriod on a busy one.
func (t *term) wakeSoon() { signal(t.wakeWanted) }

// paceWakeups serves the calls of wakeSoon until the term ends.
func (t *term) paceWakeups() {
	for {
		select {
		case <-t.ctx.Done():
			return
		case <-t.wakeWanted:
		}
		t.wake()
		if sleep.For(t.ctx, wakePeriod) != nil {
			return
		}
	}
}

// remember registers a connection to be closed with the term. It fails if the term has ended.
func (t *term) remember(conn *wire.Conn) error {
	t.guard.Lock()
	defer t.guard.Unlock()
	if t.ctx.Err() != nil {
		return wire.NotLeader("")
	}
	t.conns[conn] = struct{}{}
	return nil
}

// forget removes a connection that has ended.
func (t *term) forget(conn *wire.Conn) {
	t.guard.Lock()
	defer t.guard.Unlock()
	delete(t.conns, conn)
}

// closeSessions ends every session, after the term.
func (t *term) closeSessions() {
	t.guard.Lock()
	conns := slices.Collect(maps.Keys(t.conns))
	t.guard.Unlock()
	for _, conn := range conns {
		conn.Close()
	}
}

// acknowledge builds the reply to a heartbeat.
func (t *term) acknowledge() wire.Heard {
	var ack wire.Heard
	for _, s := range t.node.Servers() {
		ack.Servers = append(ack.Servers, s.Control)
	}
	return ack
}

// within returns a child of ctx that is also canceled when the term ends, with cluster.ErrNotLeader
// as its cause.
func (t *term) within(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	stop := context.AfterFunc(t.ctx, func() { cancel(context.Cause(t.ctx)) })
	return ctx, func() { stop(); cancel(nil) }
}

// checkIDsKnown returns an error while restored metadata does not yet know which IDs are unused. Commands
// that allocate IDs must check it.
func (t *term) checkIDsKnown() error {
	if t.neverRestored.Load() {
		return nil
	}
	return t.node.ReadLocal(func(s *fsm.State) error {
		t.neverRestored.Store(s.Revived() == 0)
		if s.Settled() {
			return nil
		}
		return &fsm.Error{Kind: fsm.BadStatus, Detail: "the cluster was restored and is waiting for its drives: run localsnap doctor to list them"}
	})
}
