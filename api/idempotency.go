package api

import (
	"net/http"
	"slices"
	"strconv"
	"strings"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/internal/actions"
	"github.com/localsnap/localsnap/api/internal/apierror"
	"github.com/localsnap/localsnap/fsm"
)

const (
	headerIdempotencyKey = "Idempotency-Key"
	// headerForwardedKey replaces headerIdempotencyKey between servers. net/http would repeat a POST that has
	// the standard header, and dispatch must know of each attempt.
	headerForwardedKey = "Localsnap-Idempotency-Key"
	// headerBirth carries the birth of a forwarded request. A load balancer can learn one from the reply to its health
	// check, and then passes it on with each request.
	headerBirth = "Localsnap-Birth"
	// headerOutdated marks the refusal of a request for its birth. The follower must not repeat that request.
	headerOutdated = "Localsnap-Outdated"
)

// copyOf returns what relates r to other copies of it.
func (s *service) copyOf(r *http.Request, action actions.Action, forwarded bool) (c actions.Copy, err error) {
	if action.ReadOnly {
		return c, nil
	}

	switch form, fromForm := r.Context().Value(formKey{}).(actions.Copy); {
	case fromForm:
		c = form
	case forwarded: // the request may have waited on the other server, so only that one knows its age
		c.Birth, _ = strconv.ParseUint(r.Header.Get(headerBirth), 10, 64)
		c.Claim = decodeClaim(r.Header.Get(headerClaim))
	default:
		c.Birth, c.Claim = s.birthOf(r), newClaim(r)
	}

	if !c.Claim.AppliesTo(action) {
		c.Claim = actions.Claim{}
	}
	c.Key, err = idempotencyKey(r, action)
	return c, err
}

// birthOf returns the birth of a request that this server has just read. The request may have waited in its load
// balancer, which then knows an earlier birth.
func (s *service) birthOf(r *http.Request) uint64 {
	own := s.birth()
	given, _ := strconv.ParseUint(r.Header.Get(headerBirth), 10, 64) // 0 if it is missing
	if own == 0 || given == 0 {
		return max(own, given)
	}
	return min(own, given)
}

// tellBirth adds this server's birth to the reply of a health check that asks for it. It also sends 0, because the
// balancer would otherwise keep its last number.
func (s *service) tellBirth(header http.Header, r *http.Request) {
	if r.Header.Get(headerBirth) == "?" {
		header.Set(headerBirth, strconv.FormatUint(s.birth(), 10))
	}
}

// birth returns the birth of a new request, or 0 if this server knows none.
func (s *service) birth() uint64 {
	if s.pulse == nil {
		return 0
	}
	return s.pulse.Birth()
}

// passOn sets the headers from which the leader's copyOf restores c.
func passOn(header http.Header, c actions.Copy) {
	if c.Key != "" {
		header.Set(headerForwardedKey, c.Key)
	}
	if c.Birth != 0 {
		header.Set(headerBirth, strconv.FormatUint(c.Birth, 10))
	}
	if c.Claim.ID != "" {
		header.Set(headerClaim, encodeClaim(c.Claim))
	}
}

// idempotencyKey returns the key of r. It returns "" if r has none, or if the action takes none.
func idempotencyKey(r *http.Request, action actions.Action) (string, error) {
	keys := slices.Concat(r.Header[headerIdempotencyKey], r.Header[headerForwardedKey])
	if len(keys) == 0 || !action.Keyed {
		return "", nil
	}
	if len(keys) > 1 {
		return "", apierror.New(client.BadRequest, "header %s is repeated: send it once", headerIdempotencyKey)
	}

	key := keys[0]
	unprintable := strings.ContainsFunc(key, func(c rune) bool { return c < ' ' || c > '~' })
	if key == "" || len(key) > fsm.MaxRequestKey || unprintable {
		return "", apierror.New(client.BadRequest, "header %s must have 1 to %d printable ASCII characters: use a UUID, for example", headerIdempotencyKey, fsm.MaxRequestKey)
	}
	return key, nil
}
