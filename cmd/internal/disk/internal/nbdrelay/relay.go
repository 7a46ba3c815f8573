// Package nbdrelay connects the NBD client of one disk to a server that this client cannot dial itself.
//
// In the negotiation, the relay adds a number to the export name. After that it passes requests and replies. To save
// round trips, it answers some flushes (flush.go), and reads from its cache (fetch.go). It never acknowledges a write
// and never repeats a request: when either side fails, it closes the other, and the client reconnects.
//
// # Invariant
//
// Once the client has a connection, no connection with a lower number can carry a new request. A write on a
// higher number is therefore always the newer one, and the cluster may fence the lower numbers.
package nbdrelay

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"sync"
	"time"

	"github.com/localsnap/localsnap/cmd/internal/disk/internal/readahead"
	"github.com/localsnap/localsnap/internal/sleep"
)

const (
	// dialPatience is how long a client waits for an unreachable server. QEMU pauses for up to 16 seconds after a
	// refusal, so its disk resumes sooner if the relay keeps trying.
	dialPatience = 20 * time.Second
	// negotiationTimeout includes dialPatience.
	negotiationTimeout = 35 * time.Second
)

var errOvertaken = errors.New("the client has opened a newer connection")

// A Relay serves the connections of one disk.
type Relay struct {
	// Dial connects to the server. The relay retries it, unless the error has a method Permanent().
	Dial func(context.Context) (net.Conn, error)
	// Number returns a higher number at each call, also after a restart.
	Number func() (uint64, error)
	// Opened is called when a connection begins to carry requests. Its result is called when that ends.
	Opened func() (closed func())
	// CacheSize is the memory, in bytes, into which the relay reads ahead. It must be zero unless the export can
	// change only through this relay. Each connection begins with an empty cache.
	CacheSize int64
	// Log gets malformed messages, and the faults of the cache.
	Log *slog.Logger

	fetchPause pause

	mu      sync.Mutex
	highest uint64   // the highest number that has been opened
	current net.Conn // the client's connection with that number
}

// Serve relays the connections of l until ctx ends or l fails. It closes l and all connections.
func (r *Relay) Serve(ctx context.Context, l net.Listener) error {
	var connections sync.WaitGroup
	defer connections.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	context.AfterFunc(ctx, func() { l.Close() })

	for {
		client, err := l.Accept()
		if err != nil && ctx.Err() != nil {
			return nil
		}
		if err != nil {
			return err
		}
		connections.Go(func() { r.serve(ctx, client) })
	}
}

// serve relays one connection. It reports no error, because the client gets each one as a refusal or a hangup.
func (r *Relay) serve(ctx context.Context, client net.Conn) {
	ctx, hangUp := context.WithCancel(ctx)
	defer hangUp()
	context.AfterFunc(ctx, func() { client.Close() })
	overdue := time.AfterFunc(negotiationTimeout, hangUp)
	defer overdue.Stop()

	first, err := greetClient(client)
	if err != nil {
		return
	}
	number, err := r.Number()
	if err != nil {
		refuse(client, first, err)
		return
	}
	server, err := r.dial(ctx)
	if err != nil {
		refuse(client, first, err)
		return
	}
	context.AfterFunc(ctx, func() { server.Close() })

	opened, err := negotiate(client, server, first, number)
	if err != nil {
		return
	}
	if err := r.replaceCurrent(client, number); err != nil {
		return
	}
	overdue.Stop()

	// The owner must learn of the end before the client does, because the client may then ask for the state.
	closed := r.Opened()
	end := sync.OnceFunc(func() {
		closed()
		hangUp()
	})
	defer end()
	if err := writeReply(client, optGo, repAck, nil); err != nil {
		return
	}

	cache := r.newCache(opened.size)
	if cache != nil {
		defer cache.Close()
	}
	r.newSession(client, server, opened).run(ctx, cache, end)
}

// newCache returns the cache for one connection, or nil.
func (r *Relay) newCache(diskSize int64) *readahead.Cache {
	if r.CacheSize == 0 {
		return nil
	}

	cache, err := readahead.New(diskSize, r.CacheSize)
	if err != nil {
		r.Log.Warn("the relay has no memory for its cache, so reads are slower", "err", err)
	}
	return cache
}

// dial tries to reach the server for up to dialPatience.
func (r *Relay) dial(ctx context.Context) (net.Conn, error) {
	began := time.Now()
	delays := sleep.Backoff{Min: 50 * time.Millisecond, Max: time.Second}
	for {
		conn, err := r.Dial(ctx)
		retryable := err != nil && !isPermanent(err)
		if !retryable || time.Since(began) > dialPatience {
			return conn, err
		}
		if sleep.For(ctx, delays.Next()) != nil {
			return nil, err
		}
	}
}

func isPermanent(err error) bool { return errors.As(err, new(interface{ Permanent() })) }

// replaceCurrent closes the previous connection in favor of a new one, unless the new one has the lower number.
func (r *Relay) replaceCurrent(client net.Conn, number uint64) error {
	r.mu.Lock()
	defer r.mu.Unlock()

	if number < r.highest {
		return errOvertaken
	}
	if r.current != nil {
		r.current.Close()
	}
	r.highest, r.current = number, client
	return nil
}
