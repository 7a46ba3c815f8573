package localdisk

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/chunkserver/nbd/reconnect"
	"github.com/localsnap/localsnap/internal/sleep"
)

// retryDelays are the pauses between the attempts of a connection or of a request.
var retryDelays = sleep.Backoff{Min: 10 * time.Millisecond, Max: 500 * time.Millisecond}

// An upstream is a disk's connection to the cluster. It reconnects even without requests, because a refused connection
// is how an idle disk learns that its reservation has ended.
type upstream struct {
	options Options
	session reconnect.Session[*nbd.Remote]
	current atomic.Pointer[nbd.Remote] // the latest connection, which may be lost
	outage  atomic.Pointer[error]      // why the latest attempt to connect has failed; nil after a success

	life         context.Context
	end          context.CancelCauseFunc
	reconnecting sync.WaitGroup
}

func connect(ctx context.Context, o Options) (*upstream, error) {
	o.Gateway.ConditionalReads = true
	u := &upstream{options: o}
	u.session = reconnect.Session[*nbd.Remote]{Open: u.open, Unavailable: nbd.ErrShutdown, Delays: retryDelays, Wait: u.wait}

	if err := u.replaceConnection(ctx); err != nil {
		return nil, err
	}

	u.life, u.end = context.WithCancelCause(context.Background())
	u.reconnecting.Go(func() { u.end(u.stayConnected()) })
	return u, nil
}

func (u *upstream) close() {
	u.end(nil)
	u.reconnecting.Wait()
	u.session.Close(true)
}

// stayConnected replaces each lost connection, until the upstream or the reservation ends.
func (u *upstream) stayConnected() error {
	for sleep.For(u.life, retryDelays.Min) == nil {
		select {
		case <-u.life.Done():
		case <-u.current.Load().Life().Done():
			if err := u.replaceConnection(u.life); err != nil {
				return err
			}
		}
	}
	return nil
}

func (u *upstream) replaceConnection(ctx context.Context) error {
	return u.session.Do(ctx, func(remote *nbd.Remote) error {
		u.current.Store(remote)
		u.outage.Store(nil)
		return nil
	})
}

// A permanentError is a dialer's refusal that another attempt would get too.
type permanentError interface {
	error
	Permanent()
}

// open makes one attempt to connect.
func (u *upstream) open(ctx context.Context, number uint64) (*nbd.Remote, error) {
	export := fmt.Sprintf("%s//io-timeout=%d", u.options.Export, uint32(math.MaxUint32)) // do limits the wait for space
	remote, err := u.options.Gateway.Open(ctx, reconnect.Numbered(export, number))
	if err == nil {
		return remote, nil
	}

	u.outage.Store(&err)
	_, refusesToken := errors.AsType[permanentError](err) // as after the deletion of its user
	if refusesToken || errors.Is(err, nbd.ErrUnknownExport) {
		if ended := u.options.ConfirmEnd(ctx); ended != nil {
			return nil, ended
		}
	}

	// A disk in use also outlasts a refusal, because its user can replace a token or a certificate.
	if isInUse := u.current.Load() != nil; isInUse {
		return nil, nbd.ErrShutdown
	}
	return nil, err
}

func (u *upstream) wait(ctx context.Context, o reconnect.Outage) error {
	if sleep.For(ctx, o.Pause) != nil {
		return fmt.Errorf("the cluster is unreachable: %v", o.Cause)
	}
	return nil
}

// do repeats a request until a server has replied to it. If that takes too long, it ends the upstream.
func (u *upstream) do(ctx context.Context, request func(context.Context, *nbd.Remote) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(u.life, cancel)()
	defer time.AfterFunc(u.options.Patience, func() { u.end(u.stalled()) }).Stop()

	for delays := retryDelays; ; {
		err := request(ctx, u.current.Load())
		if !errors.Is(err, nbd.ErrShutdown) || sleep.For(ctx, delays.Next()) != nil {
			return cmp.Or(context.Cause(u.life), err)
		}
	}
}

func (u *upstream) stalled() error {
	reason := "the pool is full or the cluster is unreachable"
	if outage := u.outage.Load(); outage != nil {
		reason = fmt.Sprint("it cannot connect: ", *outage)
	}
	return fmt.Errorf("its I/O has waited for more than %v, because %s", u.options.Patience, reason)
}

// Fetch implements unitcache.Source.
func (u *upstream) Fetch(ctx context.Context, off, n int64, have *[sha256.Size]byte) (data []byte, same bool, err error) {
	return u.current.Load().ReadIfChanged(ctx, off, n, have)
}

// Read implements unitcache.Source.
func (u *upstream) Read(ctx context.Context, off, n int64) (data []byte, err error) {
	err = u.do(ctx, func(ctx context.Context, remote *nbd.Remote) (err error) {
		data, err = remote.Read(ctx, off, n)
		return err
	})
	return data, err
}

// extents describes the start of a range. Unlike an NBD server, it never reports more than that range.
func (u *upstream) extents(ctx context.Context, off, n int64, limit int) (extents []nbd.Extent, err error) {
	err = u.do(ctx, func(ctx context.Context, remote *nbd.Remote) (err error) {
		extents, err = remote.Extents(ctx, off, n, limit)
		return err
	})

	for i, e := range extents {
		if e.Length >= n {
			extents[i].Length = n
			return extents[:i+1], err
		}
		n -= e.Length
	}
	return extents, err
}
