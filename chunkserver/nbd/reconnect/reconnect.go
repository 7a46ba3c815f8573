// Package reconnect repeats the requests of an NBD client on a new connection when the old one is lost.
//
// A load balancer can deliver the writes of a lost connection late, after the client has repeated them and written
// newer data. So each attempt to connect gets a higher number than the one before. The cluster rejects the writes of a
// connection once it has seen a higher number for the same reservation.
package reconnect

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/localsnap/localsnap/internal/sleep"
)

// A Connection is an open export, such as an *nbd.Remote.
type Connection interface {
	// Life ends when the connection is lost.
	Life() context.Context
	// Close closes the connection. done tells the server that the client will not come back.
	Close(done bool) error
}

// Numbered returns the name under which a connection with a number opens the export of a reservation.
func Numbered(export string, number uint64) string {
	return fmt.Sprint(export, "//connection=", number)
}

// An Outage is the state of a request whose attempts have failed so far.
type Outage struct {
	Cause  error         // of the latest failure
	Lasted time.Duration // since the first attempt began
	Pause  time.Duration // the time to wait before the next attempt
}

// A Session is a series of connections to one export. Set its exported fields before use. It is safe for
// concurrent use, and all requests share one connection.
type Session[C Connection] struct {
	// Open makes one attempt to connect. Its calls never overlap.
	Open func(ctx context.Context, number uint64) (C, error)
	// Unavailable is the error after which an attempt is repeated.
	Unavailable error
	Delays      sleep.Backoff
	// Wait waits for the pause of an outage, or returns the error with which the request fails.
	Wait func(context.Context, Outage) error
	// OneDialer lets one request repeat the attempts to connect, while the others wait for it. That spares the
	// servers, but suits only requests that all have the same deadline.
	OneDialer bool

	mu         sync.Mutex // held while connecting
	connection C
	connected  bool
	number     uint64 // of the latest attempt to connect
}

// Do repeats a request until a server has replied to it, or until Wait fails.
func (s *Session[C]) Do(ctx context.Context, request func(C) error) error {
	return s.retry(ctx, func() error {
		connection, err := s.current(ctx)
		if err != nil {
			return err
		}
		return request(connection)
	})
}

func (s *Session[C]) retry(ctx context.Context, attempt func() error) error {
	began, delays := time.Now(), s.Delays
	for {
		err := attempt()
		if !errors.Is(err, s.Unavailable) {
			return err
		}
		if err := s.Wait(ctx, Outage{Cause: err, Lasted: time.Since(began), Pause: delays.Next()}); err != nil {
			return err
		}
	}
}

// current returns the connection, or a new one if that is lost.
func (s *Session[C]) current(ctx context.Context) (C, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.connected && s.connection.Life().Err() == nil {
		return s.connection, nil
	}
	s.closeLocked(false)

	var err error
	if s.OneDialer {
		err = s.retry(ctx, func() error { return s.openLocked(ctx) })
	} else {
		err = s.openLocked(ctx)
	}
	return s.connection, err
}

func (s *Session[C]) openLocked(ctx context.Context) (err error) {
	s.number++
	s.connection, err = s.Open(ctx, s.number)
	s.connected = err == nil
	return err
}

// Close closes the connection, if there is one. All calls of Do must have returned. A later call connects again.
func (s *Session[C]) Close(done bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.closeLocked(done)
}

func (s *Session[C]) closeLocked(done bool) {
	if s.connected {
		_ = s.connection.Close(done) // each request has its own result, so this loses nothing
		s.connected = false
	}
}
