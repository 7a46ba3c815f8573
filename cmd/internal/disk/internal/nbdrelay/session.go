package nbdrelay

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"sync"
	"time"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/readahead"
)

// maxHit is the largest read that the cache answers, in bytes. It bounds the buffer of such an answer.
const maxHit = 4 << 20

// A session is the transmission phase of a connection. One goroutine passes the requests, and another the replies.
// The relay's fetches share the connection (fetch.go), so the session gives each request a cookie of its own.
type session struct {
	requests, replies *stream
	structured        bool // the client expects structured replies

	log        *slog.Logger
	fetchPause *pause
	mayFetch   chan struct{} // signals that the cache may have new fetches

	mu         sync.Mutex // never held during I/O
	cache      *readahead.Cache
	flushes    flushProof
	closing    bool // the client has sent DISC, which no fetch may follow
	lastCookie uint64
	inFlight   map[uint64]*flight // by the session's cookie
}

// A flight is a request whose reply the server has not completed.
type flight struct {
	request // with the client's cookie

	fetch *readahead.Fetch // nil for a request of the client
	trip  readahead.Trip   // of the client's read
	sent  time.Time        // set only with a cache

	passing  bool // the client is getting the server's reply
	answered bool // the client has its reply from the cache, so the session drops that of the server
	failed   bool // a part of the server's reply was an error
}

func (r *Relay) newSession(client, server net.Conn, e export) *session {
	return &session{
		requests: newStream(client, server), replies: newStream(server, client), structured: e.structured,
		log: r.Log, fetchPause: &r.fetchPause, mayFetch: make(chan struct{}, 1), inFlight: make(map[uint64]*flight),
	}
}

// run serves the session, with a cache unless that is nil. When a part of the session stops, run calls end, which must
// close both connections and end ctx. The client learns of any error by that hangup. A broken connection is routine,
// so run logs only malformed messages.
func (s *session) run(ctx context.Context, cache *readahead.Cache, end func()) {
	s.cache = cache
	parts := []func(context.Context) error{s.passRequests, s.passReplies}
	if cache != nil {
		parts = append(parts, s.sendFetches, s.watchFetches)
	}

	var running sync.WaitGroup
	for _, part := range parts {
		running.Go(func() {
			defer end()
			if err := part(ctx); errors.Is(err, errProtocol) {
				s.log.Warn("the relay closes the disk's connection, and the client must reconnect", "err", err)
			}
		})
	}
	running.Wait()
}

// passRequests passes each request to the server, or answers it.
func (s *session) passRequests(context.Context) error {
	header := make([]byte, 0, requestSize)
	for {
		r, err := readRequest(&s.requests.in)
		if err != nil {
			return err
		}

		cookie, own := s.admit(r)
		if own != nil {
			// The answer may have to wait for a long reply, so the earlier requests leave first.
			if err := errors.Join(s.requests.flush(), s.send(*own)); err != nil {
				return err
			}
			continue
		}

		r.cookie = cookie
		if err := s.requests.pass(r.appendTo(header), r.payload()); err != nil {
			return err
		}
		if r.command == cmdRead {
			s.wakeFetcher() // only now, so that the read precedes the fetches that it has caused
		}
	}
}

// An answer is a successful reply that comes from the relay itself.
type answer struct {
	to   request
	data []byte // of a read, from package buffer
}

func (s *session) send(a answer) error {
	if a.data != nil {
		defer buffer.Give(a.data)
	}
	return s.replies.insert(successOf(a.to, s.structured), a.data)
}

// admit returns the relay's own answer to a request, or else the cookie with which the request goes to the server.
func (s *session) admit(r request) (cookie uint64, own *answer) {
	s.mu.Lock()
	defer s.mu.Unlock()

	f := &flight{request: r}
	switch {
	case r.command == cmdFlush && s.flushes.use():
		return 0, &answer{to: r}
	case r.command == cmdDisc:
		s.closing = true
	case s.cache == nil:
	case s.isCachedLocked(r):
		s.cache.Hit(r.Range)
		s.wakeFetcher()
		return 0, s.answerLocked(r)
	case r.command == cmdRead:
		f.trip = s.cache.BeginRead(r.Range)
	case r.writes():
		s.cache.BeginWrite(r.Range)
	}
	return s.addLocked(f), nil
}

// isCachedLocked reports whether r is a read that the cache can answer.
func (s *session) isCachedLocked(r request) bool {
	return r.command == cmdRead && r.Length <= maxHit && s.cache.Has(r.Range)
}

// answerLocked copies the data of such a read, because the cache may reuse its memory before the client has it.
func (s *session) answerLocked(r request) *answer {
	data := buffer.Take(int(r.Length))
	s.cache.Copy(data, r.Offset)
	return &answer{r, data}
}

// addLocked records a request that goes to the server, and returns its cookie.
func (s *session) addLocked(f *flight) uint64 {
	if s.cache != nil {
		f.sent = time.Now()
	}

	s.lastCookie++
	s.inFlight[s.lastCookie] = f
	return s.lastCookie
}

// passReplies passes each reply to the client, or to the cache.
func (s *session) passReplies(context.Context) error {
	header := make([]byte, 0, structuredSize)
	for {
		r, err := readReply(&s.replies.in)
		if err != nil {
			return err
		}
		f := s.receive(r)

		switch {
		case f == nil:
			err = fmt.Errorf("%w: a reply has the unknown cookie %d", errProtocol, r.cookie)
		case f.fetch != nil:
			err = s.receiveBlock(r, f)
		case f.answered:
			err = s.replies.in.copyTo(io.Discard, r.payload(f.request))
		default:
			r.cookie = f.cookie
			err = s.replies.pass(r.appendTo(header), r.payload(f.request))
		}
		if err != nil {
			return err
		}
	}
}

// receive records the header of a reply, and returns its request, or nil.
func (s *session) receive(r reply) *flight {
	s.mu.Lock()
	defer s.mu.Unlock()

	f := s.inFlight[r.cookie]
	if f == nil {
		return nil
	}
	f.passing = true
	f.failed = f.failed || r.failed()
	if !r.last() {
		return f
	}

	delete(s.inFlight, r.cookie)
	if f.writes() {
		s.flushes.recordWrite(f.failed)
	}

	isClientsRead := f.command == cmdRead && f.fetch == nil
	switch {
	case s.cache == nil:
	case f.writes():
		s.cache.EndWrite(f.Range)
	case isClientsRead && !f.failed:
		s.cache.EndRead(f.Range, f.trip)
	}
	return f
}
