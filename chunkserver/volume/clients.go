package volume

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/localsnap/localsnap/chunkserver/wire"
)

// ErrDisabled means that an administrator has disabled a client's user.
var ErrDisabled = errors.New("is disabled")

// Admit returns ErrDisabled if the gateway must not serve a client.
func (s *Session) Admit(ctx context.Context, c wire.Admission) error {
	if !s.calls.begin() {
		return errSessionClosed
	}
	defer s.calls.end()

	var admitted bool
	switch err := s.ask(ctx, wire.KindAdmit, c, &admitted); {
	case err != nil:
		return fmt.Errorf("check user %s: %w", c.User, err)
	case !admitted && c.HasToken:
		return fmt.Errorf("user %s %w", c.User, ErrDisabled)
	case !admitted:
		return fmt.Errorf("user %s %w, or was deleted after this certificate was issued", c.User, ErrDisabled)
	}
	return nil
}

// Watch reports a client in each heartbeat, until stop is called. If the client's user is disabled, the session
// calls disconnect, which must not block.
func (s *Session) Watch(c wire.Client, disconnect func()) (stop func()) {
	s.clients.add(&c, disconnect)
	return func() { s.clients.remove(&c) }
}

// watchedClients holds the clients of [Session.Watch]. The zero value is empty.
type watchedClients struct {
	mu          sync.Mutex
	disconnects map[*wire.Client]func()
}

func (w *watchedClients) add(c *wire.Client, disconnect func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.disconnects == nil {
		w.disconnects = make(map[*wire.Client]func())
	}
	w.disconnects[c] = disconnect
}

func (w *watchedClients) remove(c *wire.Client) {
	w.mu.Lock()
	defer w.mu.Unlock()
	delete(w.disconnects, c)
}

func (w *watchedClients) list() (clients []wire.Client) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for c := range w.disconnects {
		clients = append(clients, *c)
	}
	return clients
}

// take removes the clients of some users, and returns the functions that disconnect them.
func (w *watchedClients) take(users []string) (disconnects []func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for c, disconnect := range w.disconnects {
		if slices.Contains(users, c.User) {
			disconnects = append(disconnects, disconnect)
			delete(w.disconnects, c)
		}
	}
	return disconnects
}

// disconnectUsers ends the connections of disabled users.
func (s *Session) disconnectUsers(users []string) {
	if len(users) == 0 {
		return
	}

	s.log.Info("closing the connections of disabled users", "users", users)
	for _, disconnect := range s.clients.take(users) {
		disconnect()
	}
}
