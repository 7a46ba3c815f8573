// Package streams tracks the data streams of one server. It bounds their number, and ends those whose token the
// leader no longer confirms.
package streams

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/localsnap/localsnap/chunkserver/sleep"
)

const (
	// MaxPerServer is a quarter of the connections that the API accepts, so streams cannot crowd out requests.
	MaxPerServer = 256
	// MaxPerUser leaves half of a server's streams to other users.
	MaxPerUser = MaxPerServer / 2

	// lease is how long a confirmation is valid, from the start of its request. A stream takes less than a second to
	// end, so a revoked token has no effect after ten seconds.
	lease = 9 * time.Second
	// confirmInterval is short, so that most of the lease is left for an election.
	confirmInterval = time.Second
	confirmTimeout  = 5 * time.Second
)

// ErrUnavailable marks a failure that may not recur later, or on another server.
var ErrUnavailable = errors.New("this server cannot serve data now")

var (
	errStopping    = fmt.Errorf("%w: it is stopping", ErrUnavailable)
	errUnconfirmed = fmt.Errorf("%w: no leader has confirmed the token for %v", ErrUnavailable, lease)
	errChanged     = errors.New("the token's rights have changed")
)

// Rights describe the holder of a token that may open data.
type Rights struct {
	User     string
	Admin    bool
	ReadOnly bool
}

// Confirm asks the leader for a token's rights. Every error except ErrUnavailable ends the token's streams at once.
type Confirm func(ctx context.Context, token string) (Rights, error)

// A Table holds the open streams. It is safe for concurrent use.
type Table struct {
	confirm Confirm
	life    context.Context // ends with Close
	end     context.CancelCauseFunc
	running sync.WaitGroup // streams, and the goroutines of watches

	mu      sync.Mutex
	total   int
	byUser  map[string]int
	watches map[credential]*watch
}

type credential struct {
	token  string
	rights Rights
}

// A watch repeats the confirmation for all streams of one credential.
type watch struct {
	life    context.Context
	end     context.CancelCauseFunc
	streams int // guarded by Table.mu
}

// New returns an empty table.
func New(confirm Confirm) *Table {
	t := &Table{confirm: confirm, byUser: make(map[string]int), watches: make(map[credential]*watch)}
	t.life, t.end = context.WithCancelCause(context.Background())
	return t
}

// Serve confirms a token, and runs serve as one of its streams. serve must return soon after its context has ended.
// The cause of that context gives the reason.
func (t *Table) Serve(token string, serve func(context.Context, Rights) error) error {
	expiry := time.Now().Add(lease)
	rights, err := t.ask(t.life, token)
	if err != nil {
		return err
	}

	c := credential{token, rights}
	w, err := t.add(c, expiry)
	if err != nil {
		return err
	}
	defer t.remove(c, w)

	return serve(w.life, rights)
}

// Close refuses new streams, ends the open ones, and waits for them.
func (t *Table) Close() {
	t.mu.Lock()
	t.end(errStopping)
	t.mu.Unlock()

	t.running.Wait()
}

func (t *Table) ask(ctx context.Context, token string) (Rights, error) {
	if ctx.Err() != nil {
		return Rights{}, context.Cause(ctx)
	}

	ctx, cancel := context.WithTimeout(ctx, confirmTimeout)
	defer cancel()
	return t.confirm(ctx, token)
}

// add counts a new stream, and returns its watch. expiry is the end of the stream's first lease.
func (t *Table) add(c credential, expiry time.Time) (*watch, error) {
	t.mu.Lock()
	defer t.mu.Unlock()

	switch user := c.rights.User; {
	case t.life.Err() != nil:
		return nil, errStopping
	case t.byUser[user] >= MaxPerUser:
		return nil, fmt.Errorf("%w: user %s has reached the limit of streams, which is %d: close some, or use another server", ErrUnavailable, user, MaxPerUser)
	case t.total >= MaxPerServer:
		return nil, fmt.Errorf("%w: it has reached its limit of streams, which is %d: use another server", ErrUnavailable, MaxPerServer)
	}

	w := t.watches[c]
	if w == nil || w.life.Err() != nil {
		w = new(watch)
		w.life, w.end = context.WithCancelCause(t.life)
		t.watches[c] = w
		t.running.Go(func() { t.renew(c, w, expiry) })
	}

	w.streams++
	t.total++
	t.byUser[c.rights.User]++
	t.running.Add(1)
	return w, nil
}

func (t *Table) remove(c credential, w *watch) {
	defer t.running.Done()
	t.mu.Lock()
	defer t.mu.Unlock()

	t.total--
	t.byUser[c.rights.User]--
	if t.byUser[c.rights.User] == 0 {
		delete(t.byUser, c.rights.User)
	}

	w.streams--
	if w.streams > 0 {
		return
	}
	w.end(nil)
	if t.watches[c] == w {
		delete(t.watches, c)
	}
}

// renew confirms a credential until its watch ends. A timer enforces the lease, because a confirmation can hang.
func (t *Table) renew(c credential, w *watch, expiry time.Time) {
	timer := time.AfterFunc(time.Until(expiry), func() { w.end(errUnconfirmed) })
	defer timer.Stop()

	for sleep.For(w.life, confirmInterval) == nil {
		asked := time.Now()
		rights, err := t.ask(w.life, c.token)
		switch {
		case errors.Is(err, ErrUnavailable):
		case err != nil:
			w.end(err)
		case rights != c.rights:
			w.end(errChanged)
		default:
			timer.Reset(lease - time.Since(asked))
		}
	}
}
