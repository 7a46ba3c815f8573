package volumeio

import (
	"context"
	"fmt"
	"io/fs"
	"strings"
	"sync"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/tunnel"
	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/chunkserver/nbd/reconnect"
	"github.com/localsnap/localsnap/internal/sleep"
)

// A session is a series of connections to one export, which lasts until its context ends or it is closed.
type session struct {
	connections reconnect.Session[*nbd.Remote]

	life  context.Context
	end   context.CancelCauseFunc
	calls sync.RWMutex // read-locked during each call of do
}

func newSession(ctx context.Context, api *client.Client, export func(connection uint64) string) *session {
	dialer := tunnel.NewDialer(api.HTTP, api.URLs())
	dialer.Token, dialer.ReloadToken = api.Token, api.ReloadToken
	servers := nbd.Client{Address: strings.Join(dialer.Servers, ","), Dialer: dialer}

	open := func(life context.Context, number uint64) (*nbd.Remote, error) {
		if life.Err() != nil {
			return nil, context.Cause(life)
		}
		return servers.Open(life, export(number))
	}
	s := &session{connections: reconnect.Session[*nbd.Remote]{
		Open: open, Unavailable: nbd.ErrShutdown, Wait: awaitCluster, OneDialer: true,
		Delays: sleep.Backoff{Min: 20 * time.Millisecond, Max: time.Second},
	}}
	s.life, s.end = context.WithCancelCause(ctx)
	return s
}

// awaitCluster lets an outage last until the session ends.
func awaitCluster(life context.Context, o reconnect.Outage) error {
	if sleep.For(life, o.Pause) != nil {
		return fmt.Errorf("%w; last try: %v", context.Cause(life), o.Cause)
	}
	return nil
}

// do repeats a request until a server has replied to it.
func (s *session) do(request func(context.Context, *nbd.Remote) error) error {
	s.calls.RLock()
	defer s.calls.RUnlock()

	if s.life.Err() != nil {
		return context.Cause(s.life)
	}
	return s.connections.Do(s.life, func(remote *nbd.Remote) error { return request(s.life, remote) })
}

func (s *session) close() {
	s.end(fs.ErrClosed)
	s.calls.Lock()
	defer s.calls.Unlock()
	s.connections.Close(true)
}
