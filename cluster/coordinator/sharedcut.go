package coordinator

import (
	"context"
	"sync"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// A writer is cut again only after the snapshots of its last cut are committed. So that a volume can get more than
// one snapshot per commit, the requests that arrive meanwhile share the next cut. The writer then skips ahead by
// one sequence number for each of them. It writes at none of the skipped numbers, so all these snapshots have the
// same content. Every request has arrived before the cut, so that content has all writes that preceded it.

// maxSharing is the largest number of requests that share a cut.
const maxSharing = 32

// A sharedCut is a cut that its first request, the host, executes for itself and for its guests.
type sharedCut struct {
	attachment uint64
	guests     int           // guarded by sharedCuts.mu until the cut is sealed
	decided    chan struct{} // closed when token is final
	token      chunk.Token   // the writer's new one; zero if the host has failed
	left       chan struct{} // receives a value from each guest that has finished
}

// sharedCuts holds the cuts that still accept guests.
type sharedCuts struct {
	mu   sync.Mutex
	open map[uint64]*sharedCut // by attachment
}

// join adds a request to a writer's next cut. If that already has maxSharing requests, or there is none, the request
// becomes the host of a new one. A host must call seal and then decide, and a guest must call leave.
func (s *sharedCuts) join(attachment uint64) (c *sharedCut, hosts bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if c := s.open[attachment]; c != nil && 1+c.guests < maxSharing {
		c.guests++
		return c, false
	}

	if s.open == nil {
		s.open = make(map[uint64]*sharedCut)
	}
	c = &sharedCut{attachment: attachment, decided: make(chan struct{}), left: make(chan struct{}, maxSharing)}
	s.open[attachment] = c
	return c, true
}

// seal ends the admission of guests. It must precede the request to the writer.
func (s *sharedCuts) seal(c *sharedCut) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.open[c.attachment] == c {
		delete(s.open, c.attachment)
	}
}

func (c *sharedCut) decide(token chunk.Token) {
	c.token = token
	close(c.decided)
}

// awaitToken returns the token that the host has decided on, which is zero after a failure.
func (c *sharedCut) awaitToken(ctx context.Context) (chunk.Token, error) {
	select {
	case <-c.decided:
		return c.token, nil
	case <-ctx.Done():
		return chunk.Token{}, context.Cause(ctx)
	}
}

func (c *sharedCut) leave() { c.left <- struct{}{} }

// awaitGuests returns when all guests have left, or ctx has ended.
func (c *sharedCut) awaitGuests(ctx context.Context) {
	for range c.guests {
		select {
		case <-c.left:
		case <-ctx.Done():
		}
	}
}
