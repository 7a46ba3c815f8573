package api

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"regexp"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/internal/access"
	"github.com/localsnap/localsnap/api/internal/actions"
	"github.com/localsnap/localsnap/api/internal/apierror"
	"github.com/localsnap/localsnap/api/internal/longjson"
	"github.com/localsnap/localsnap/api/internal/pulse"
	"github.com/localsnap/localsnap/api/retry"
	"github.com/localsnap/localsnap/chunkserver/trace"
	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/internal/warning"
)

const (
	servicePath     = "/SnapshotCloneService"
	headerRequestID = "X-Request-Id"
	// headerQuery continues the query of the URL, for parameters that must stay out of logs.
	headerQuery = "Localsnap-Query"
	// headerBalancerRepeats means that the load balancer sends the request again if it gets no reply. It may have
	// done so already. The value is the request's ID, which all copies share.
	headerBalancerRepeats = "Localsnap-Balancer-Repeats"

	// pollInterval is how often a waiting request checks for a leader.
	pollInterval = 20 * time.Millisecond
)

// service is the runtime state of a Server.
type service struct {
	metadata Metadata
	executor *actions.Executor
	log      *slog.Logger
	now      func() time.Time
	timeout  time.Duration
	page     func(api http.Handler) http.Handler // see Server.Page
	enroll   http.Handler                        // see Server.Enrollment
	targets  http.Handler                        // see Server.Targets
	leaving  <-chan struct{}                     // see Server.Leaving
	stopping <-chan struct{}                     // closed when shutdown begins; may be nil
	peers    *http.Client                        // forwards requests to other servers
	metrics  *metrics
	identity *identity.Identity // nil without TLS
	local    bool               // every caller is an administrator
	slots    chan struct{}      // semaphore of requests in flight
	forwards chan struct{}      // semaphore for maxBriefForwards
	pulse    *pulse.Monitor     // nil unless Run serves

	checkers *checkerLog // the load balancers that check this server

	data    *dataService
	uses    *access.UseRecorder
	cluster atomic.Pointer[string]    // caches a non-empty result of clusterID
	led     atomic.Pointer[time.Time] // without a pulse, when a leader was last known; nil: never yet
}

func (s *Server) service(stopping <-chan struct{}) *service {
	now := s.Now
	if now == nil {
		now = time.Now
	}
	api := &service{
		metadata: s.Metadata,
		executor: actions.NewExecutor(s.Metadata, s.history),
		log:      cmp.Or(s.Log, slog.New(slog.DiscardHandler)),
		now:      now,
		timeout:  cmp.Or(s.Timeout, defaultTimeout),
		page:     s.Page,
		enroll:   s.Enrollment,
		targets:  s.Targets,
		leaving:  s.Leaving,
		stopping: stopping,
		peers:    newPeers(s.Identity, s.Dial),
		metrics:  newMetrics(s.Metrics),
		identity: s.Identity,
		uses:     new(access.UseRecorder),
		slots:    make(chan struct{}, cmp.Or(s.MaxRequests, defaultMaxRequests)),
		forwards: make(chan struct{}, maxBriefForwards),
		checkers: newCheckerLog(),
	}
	api.data = newDataService(s, api)
	return api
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

// reply is any reply type of package client.
type reply interface{ Head() *client.Reply }

// admit applies the checks that do not depend on the action.
func admit(r *http.Request) error {
	if r.ContentLength > maxBody {
		return apierror.New(client.BadRequest, "the body is %d bytes long; the limit is %d", r.ContentLength, maxBody)
	}
	return checkOrigin(r)
}

// discardBody reads the rest of a body that the server refuses or ignores. If the server closed a connection with
// unread data, the kernel would reset it, and the sender could lose the reply. A sender that waits for permission
// to send its body gets the reply instead.
func discardBody(w http.ResponseWriter, r *http.Request) {
	awaitsPermission := r.ContentLength > 0 && r.Header.Get("Expect") != ""
	if r.ContentLength == 0 || r.Body == http.NoBody || awaitsPermission {
		return
	}

	connection := http.NewResponseController(w)
	_ = connection.SetReadDeadline(time.Now().Add(slack)) // a request within this process has no connection
	if _, err := io.Copy(io.Discard, r.Body); err == nil {
		_ = connection.SetReadDeadline(time.Time{}) // net/http now reads only to notice a hangup
	}
	r.Body = http.NoBody // so that a second call does not wait again
}

// serve handles one API request.
func (s *service) serve(w http.ResponseWriter, r *http.Request, c call) {
	s.metrics.inFlight.Inc()
	defer s.metrics.inFlight.Dec()
	began, id := time.Now(), requestID(r)
	left, forwarded := s.left(r)
	ctx, cancel := context.WithTimeout(trace.With(r.Context(), id), left)
	defer cancel()

	stamp := r.Header.Get(headerBalancerRepeats)
	balancerRepeats := stamp != ""
	p := &pendingRequest{call: c, original: r, id: id, arrived: s.now(), forwarded: forwarded, uncertain: balancerRepeats}
	var malformed, unidentified, badKey error
	p.Request, malformed = c.decode(p.arrived)
	discardBody(w, r)
	p.who, unidentified = s.callerOf(r)
	p.copy, badKey = s.copyOf(r, p.Action, forwarded)

	answer := func(reply reply, err error) {
		if p.uncertain && !p.Action.ReadOnly {
			err = apierror.AfterUnknownOutcome(err)
		}
		code := s.answer(w, c.status(w.Header(), err), id, p.Warnings, reply, err)
		s.recordRequest(ctx, p.Action, c.logged(), code, time.Since(began), sender{r, p.who})
	}

	select {
	case s.slots <- struct{}{}:
		defer func() { <-s.slots }()
	default:
		answer(nil, apierror.NoEffect("the server is at its limit of %d requests in flight", cap(s.slots)))
		return
	}
	if err := cmp.Or(admit(r), malformed, checkBrowser(r, p.Action), checkPlainPort(r, p.Action), unidentified, badKey); err != nil {
		answer(nil, err)
		return
	}

	ctx, stop := s.untilHandedBack(ctx, stamp)
	defer stop()
	reply, err := s.dispatch(ctx, w, p)
	relayed := reply == nil && err == nil
	switch {
	case relayed:
	case errors.Is(err, errMisdirected):
		s.misdirected(w, id)
	case balancerRepeats && handsBack(ctx, err):
		s.handBack()
	case err != nil && ctx.Err() != nil:
		answer(nil, s.explainTimeout(err))
	default:
		answer(reply, err)
	}
}

// recordRequest records a completed request in the metrics and the log. Queries and the heartbeats of
// runners and movers are frequent, so they are logged at debug level.
func (s *service) recordRequest(ctx context.Context, action actions.Action, query string, code client.Code, took time.Duration, from sender) {
	s.metrics.answered(action.Name, code, took)
	level := slog.LevelInfo
	if action.Query || action.Frequent {
		level = slog.LevelDebug
	}
	if action.Secret || strings.Contains(query, "URL=") { // the second catches a mistyped action
		query = "Action=" + action.Name
	}
	query = shortenSecrets(action, query)
	s.log.Log(ctx, level, "api: answered", "code", int(code), "took", took, "query", fmt.Sprintf("%.512s", query), slog.Any("", from))
}

// shortenSecrets cuts the parameters of a query that can be a token. A caller may send a token in place of its hash,
// and may misname the parameter of RevokeToken.
func shortenSecrets(action actions.Action, query string) string {
	revokes := action.Name == "RevokeToken"
	if !revokes && !strings.Contains(strings.ToLower(query), "hash=") {
		return query
	}

	fields := strings.Split(query, "&")
	for i, field := range fields {
		name, value, _ := strings.Cut(field, "=")
		switch {
		case name == "Action", name == "Version":
		case revokes && value == "":
			fields[i] = secretPrefix(name)
		case revokes, strings.EqualFold(name, "Hash"):
			fields[i] = name + "=" + secretPrefix(value)
		}
	}
	return strings.Join(fields, "&")
}

// secretPrefix returns at most a quarter of a secret. Of a hash, that is the part that localsnap token list shows.
func secretPrefix(secret string) string { return secret[:min(16, len(secret)/4)] + "..." }

// validRequestID matches the request IDs that a client may supply, up to maxRequestID bytes.
var validRequestID = regexp.MustCompile(`^[0-9A-Za-z._:-]+$`)

const maxRequestID = 128

// requestID returns the client's request ID if it is valid, or a new one.
func requestID(r *http.Request) string {
	if id := r.Header.Get(headerRequestID); len(id) <= maxRequestID && validRequestID.MatchString(id) {
		return id
	}
	return uuid.NewString()
}

// answer writes the reply, or a failure if err is not nil, and returns the code that it sent.
func (s *service) answer(w http.ResponseWriter, status int, id, warnings string, reply reply, err error) client.Code {
	if err != nil {
		failure := apierror.From(err)
		if failure.Code == client.Internal {
			s.log.Error("api: request failed", "request", id, "err", err)
		}
		if apierror.HadNoEffect(err) {
			w.Header().Set(retry.HeaderNoEffect, "true")
		}
		if apierror.IsOutdated(err) {
			s.metrics.outdated.Inc()
			w.Header().Set(headerOutdated, "true")
		}
		reply = &client.Reply{Code: failure.Code, Detail: failure.Detail, Repeated: failure.Repeated, Suspended: failure.Suspended, DeletedUser: failure.DeletedUser}
	}
	reply.Head().Warnings = warning.Join(warnings, reply.Head().Warnings)
	s.write(w, status, id, reply)
	return reply.Head().Code
}

// write fills in the common fields of a reply and sends it.
func (s *service) write(w http.ResponseWriter, status int, id string, reply reply) {
	head := reply.Head()
	head.Message, head.RequestID = head.Code.Message(), id
	body, err := longjson.Encode(reply)
	if err != nil {
		panic(err) // strings and numbers only: can't fail
	}
	length := 0
	for _, piece := range body {
		length += len(piece)
	}

	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Content-Length", strconv.Itoa(length))
	w.Header().Set(headerRequestID, id)
	w.WriteHeader(status)
	for _, piece := range body {
		if _, err := w.Write(piece); err != nil {
			s.log.Debug("api: client disconnected before the reply", "request", id, "err", err)
			return
		}
	}
}
