package nbdrelay

import (
	"context"
	"sync"
	"time"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/readahead"
	"github.com/localsnap/localsnap/internal/sleep"
)

// A read that misses the cache always goes to the server, even if a fetch of its block is in flight. The client gets
// whichever data arrives first. So a read neither fails with a fetch, nor waits for one.
//
// But at times, as when it is short of memory, a gateway starts no request until earlier ones are complete. Stalled
// fetches could then hold up the client's requests. NBD cannot cancel a request, so the relay ends such a connection.

const (
	// watchPeriod is how often a session looks for stalled fetches and for scarce memory.
	watchPeriod = time.Second
	// stallLimit is how long a request may wait behind a fetch. It is longer than a failover in the cluster.
	stallLimit = 10 * time.Second
	// stallPause is how long the relay fetches nothing after that.
	stallPause = time.Minute
)

// A pause is a time without fetches. It outlasts the connection that has caused it.
type pause struct {
	mu    sync.Mutex
	until time.Time
}

func (p *pause) begin() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.until = time.Now().Add(stallPause)
}

func (p *pause) active() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return time.Now().Before(p.until)
}

func (s *session) wakeFetcher() {
	select {
	case s.mayFetch <- struct{}{}:
	default:
	}
}

// sendFetches sends the cache's fetches. It needs its own goroutine, because the server may accept no request until
// the session has read more replies.
func (s *session) sendFetches(ctx context.Context) error {
	var batch []byte
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-s.mayFetch:
		}
		if buffer.Scarce() || s.fetchPause.active() {
			continue
		}

		batch = s.appendFetches(batch[:0])
		if len(batch) == 0 {
			continue
		}
		if err := s.requests.insert(batch); err != nil {
			return err
		}
	}
}

// appendFetches begins the fetches that the cache wants now, and appends their requests to b.
func (s *session) appendFetches(b []byte) []byte {
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.closing {
		return b
	}
	for fetch := s.cache.BeginFetch(); fetch != nil; fetch = s.cache.BeginFetch() {
		r := request{command: cmdRead, Range: fetch.Range}
		r.cookie = s.addLocked(&flight{request: r, fetch: fetch})
		b = r.appendTo(b)
	}
	return b
}

// receiveBlock reads the payload of a reply to a fetch, and answers the reads that the block completes.
func (s *session) receiveBlock(r reply, f *flight) error {
	filled, err := readBlock(&s.replies.in, r, f.fetch)
	if err != nil || !r.last() {
		return err
	}

	s.endFetch(f.fetch, filled && !f.failed)
	for a := s.overtake(f.fetch); a != nil; a = s.overtake(f.fetch) {
		if err := s.send(*a); err != nil {
			return err
		}
	}
	return nil
}

func (s *session) endFetch(fetch *readahead.Fetch, filled bool) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.cache.EndFetch(fetch, filled)
	s.wakeFetcher()
}

// overtake returns the answer to a read in flight that a fetch has completed, or nil if there is no such read.
func (s *session) overtake(fetch *readahead.Fetch) *answer {
	s.mu.Lock()
	defer s.mu.Unlock()

	for _, f := range s.inFlight {
		if f.waits() && f.Overlaps(fetch.Range) && s.isCachedLocked(f.request) {
			f.answered = true
			return s.answerLocked(f.request)
		}
	}
	return nil
}

// waits reports whether f is a request of the client, which has no part of a reply yet.
func (f *flight) waits() bool { return f.fetch == nil && !f.passing && !f.answered }

// watchFetches empties the cache while memory is scarce. It returns when a request waits behind a stalled fetch.
func (s *session) watchFetches(ctx context.Context) error {
	for sleep.For(ctx, watchPeriod) == nil {
		if buffer.Scarce() {
			s.emptyCache()
		}
		if s.isStalled() {
			s.log.Warn("a request is waiting behind a stalled read-ahead, so the disk reconnects, and reads ahead again later", "pause", stallPause)
			s.fetchPause.begin()
			return nil
		}
	}
	return nil
}

func (s *session) emptyCache() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.cache.Empty()
}

// isStalled reports whether a request of the client has waited for stallLimit, and an earlier fetch is still in flight.
func (s *session) isStalled() bool {
	s.mu.Lock()
	defer s.mu.Unlock()

	var newestOverdue uint64 // cookies rise with time
	for cookie, f := range s.inFlight {
		if f.waits() && time.Since(f.sent) >= stallLimit {
			newestOverdue = max(newestOverdue, cookie)
		}
	}

	for cookie, f := range s.inFlight {
		if f.fetch != nil && cookie < newestOverdue {
			return true
		}
	}
	return false
}
