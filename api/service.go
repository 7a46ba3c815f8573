package api

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"regexp"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/google/uuid"
	"github.com/julienschmidt/httprouter"
	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/sleep"
	"github.com/localsnap/localsnap/chunkserver/trace"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/cluster/identity"
)

const (
	servicePath     = "/SnapshotCloneService"
	headerRequestID = "X-Request-Id"

	// pollInterval is how often a request that waits for a leader looks for one.
	pollInterval = 20 * time.Millisecond
)

// service is a Server at work.
type service struct {
	metadata Metadata
	log      *slog.Logger
	now      func() time.Time
	timeout  time.Duration
	page     func(api http.Handler) http.Handler // see Server.Page
	leaving  <-chan struct{}                     // see Server.Leaving
	stopping <-chan struct{}                     // closed when no new requests are taken; nil: never
	peers    *http.Client                        // reaches the other servers
	metrics  *metrics
	identity *identity.Identity // nil: connections are not secured
	local    bool               // only administrators come here
	slots    chan struct{}      // holds an element per request that is being answered

	led atomic.Pointer[time.Time] // when a leader was last known; nil: never yet
}

func (s *Server) service(stopping <-chan struct{}) *service {
	now := s.Now
	if now == nil {
		now = time.Now
	}
	return &service{
		metadata: s.Metadata,
		log:      cmp.Or(s.Log, slog.New(slog.DiscardHandler)),
		now:      now,
		timeout:  cmp.Or(s.Timeout, defaultTimeout),
		page:     s.Page,
		leaving:  s.Leaving,
		stopping: stopping,
		peers:    newPeers(s.Identity),
		metrics:  newMetrics(s.Metrics),
		identity: s.Identity,
		slots:    make(chan struct{}, cmp.Or(s.MaxRequests, defaultMaxRequests)),
	}
}

func (s *service) isStopping() bool { return closed(s.stopping) }

func closed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// reply is one of the replies of package client.
type reply interface{ Head() *client.Reply }

// admit refuses requests for reasons that don't depend on their action.
func admit(r *http.Request) error {
	if r.ContentLength > maxBody {
		return refuse(client.BadRequest, "the body has %d bytes, of which none is read: at most %d are allowed", r.ContentLength, maxBody)
	}
	return checkOrigin(r)
}

// serve answers one request.
func (s *service) serve(w http.ResponseWriter, r *http.Request, _ httprouter.Params) {
	s.metrics.inFlight.Inc()
	defer s.metrics.inFlight.Dec()
	began, id := time.Now(), requestID(r)
	left, forwarded := s.left(r)
	ctx, cancel := context.WithTimeout(trace.With(r.Context(), id), left)
	defer cancel()
	request, err := decode(r.URL.RawQuery, s.now())
	answer := func(reply reply, err error) {
		code := s.answer(w, id, request.warnings, reply, err)
		s.note(ctx, request.action, r.URL.RawQuery, code, time.Since(began))
	}
	select {
	case s.slots <- struct{}{}:
		defer func() { <-s.slots }()
	default:
		answer(nil, refuse(client.Stopped, "%d requests are being answered already; nothing was done", cap(s.slots)))
		return
	}
	if err := cmp.Or(admit(r), err); err != nil {
		answer(nil, err)
		return
	}
	who, err := s.callerOf(r)
	if err != nil {
		answer(nil, err)
		return
	}
	for !s.isStopping() {
		address, self, known := s.metadata.Leader()
		switch {
		case self:
			authorized, err := s.authorize(ctx, who, request)
			if err != nil {
				answer(nil, err)
				return
			}
			reply, err := request.do(authorized, s.metadata)
			if !errors.Is(err, cluster.ErrNotLeader) {
				answer(reply, err)
				return
			}
		case forwarded:
			s.misdirected(w, id)
			return
		case known:
			err := s.forward(ctx, w, address, r.URL.RawQuery, id, who)
			if err == nil {
				return
			}
			if !errors.Is(err, cluster.ErrNotLeader) {
				answer(nil, err)
				return
			}
		}
		if sleep.For(ctx, pollInterval) != nil {
			answer(nil, refuse(client.Stopped, "no leader was found before the request's deadline; nothing was done"))
			return
		}
	}
	if forwarded { // the one that it came to finds the next leader
		s.misdirected(w, id)
		return
	}
	answer(nil, refuse(client.Stopped, "this server is stopping; nothing was done"))
}

// note counts and logs a request that was answered. Questions are many, and no
// event.
func (s *service) note(ctx context.Context, action, query string, code client.Code, took time.Duration) {
	s.metrics.answered(action, code, took)
	level := slog.LevelInfo
	if asks(action) {
		level = slog.LevelDebug
	}
	s.log.Log(ctx, level, "api: answered", "code", int(code), "took", took, "query", fmt.Sprintf("%.512s", query))
}

// validRequestID is what is taken over as the id of a request.
var validRequestID = regexp.MustCompile(`^[0-9A-Za-z._:-]{1,128}$`)

// requestID returns the id that a request brings, or a new one.
func requestID(r *http.Request) string {
	if id := r.Header.Get(headerRequestID); validRequestID.MatchString(id) {
		return id
	}
	return uuid.NewString()
}

// answer writes the reply to a request, or tells why it failed. It returns the
// code that it has answered with.
func (s *service) answer(w http.ResponseWriter, id, warnings string, reply reply, err error) client.Code {
	if err != nil {
		failure := explain(err)
		if failure.Code == client.Internal {
			s.log.Error("api: request failed", "request", id, "error", err)
		}
		reply = &client.Reply{Code: failure.Code, Detail: failure.Detail}
	}
	reply.Head().Warnings = warnings
	s.write(w, reply.Head().Code.HTTPStatus(), id, reply)
	return reply.Head().Code
}

// write completes a reply and sends it.
func (s *service) write(w http.ResponseWriter, status int, id string, reply reply) {
	head := reply.Head()
	head.Message, head.RequestID = head.Code.Message(), id
	var body bytes.Buffer
	encoder := json.NewEncoder(&body)
	encoder.SetEscapeHTML(false)
	if err := encoder.Encode(reply); err != nil {
		panic(err) // strings and numbers only: can't fail
	}
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Content-Length", strconv.Itoa(body.Len()))
	w.Header().Set(headerRequestID, id)
	w.WriteHeader(status)
	if _, err := w.Write(body.Bytes()); err != nil {
		s.log.Debug("api: client has gone", "request", id, "error", err)
	}
}
