package api

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"mime"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/julienschmidt/httprouter"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/internal/actions"
	"github.com/localsnap/localsnap/api/internal/apierror"
	"github.com/localsnap/localsnap/api/internal/arguments"
)

const (
	restPath = "/api/"
	// retryAfter is the number of seconds that a client should wait after status 503.
	retryAfter = "1"

	jsonType = "application/json"
	formType = "application/x-www-form-urlencoded"
)

// A restCall is a request for /api/ACTION, where methods, bodies and statuses have their usual meaning.
type restCall struct {
	http  *http.Request
	named string // the action that the path names

	// decode sets these fields.
	action actions.Action
	body   []byte
	query  string // all parameters, encoded for the log
}

// serveREST handles all paths below restPath.
func (s *service) serveREST(w http.ResponseWriter, r *http.Request, route httprouter.Params) {
	reads := r.Method == http.MethodGet || r.Method == http.MethodHead
	if reads && r.URL.Path == restDescriptionPath { // the router allows no fixed path beside a wildcard
		serveDescription(w, r, route)
		return
	}
	s.serve(w, r, &restCall{http: r, named: strings.TrimPrefix(r.URL.Path, restPath)})
}

func (c *restCall) decode(now time.Time) (actions.Request, error) {
	var known bool
	if c.action, known = actions.Lookup(c.named); !known {
		unknown := apierror.New(client.BadRequest, "unknown action %.64q: GET %s lists the actions", c.named, restDescriptionPath)
		return actions.Request{}, statusError{unknown, http.StatusNotFound}
	}
	if !slices.Contains(c.methods(), c.http.Method) {
		wrong := apierror.New(client.BadRequest, "%s does not accept the method %s: use POST", c.named, c.http.Method)
		return actions.Request{Action: c.action}, statusError{wrong, http.StatusMethodNotAllowed}
	}

	values, err := c.readParameters()
	if err != nil {
		return actions.Request{Action: c.action}, apierror.New(client.BadRequest, "%v", err)
	}
	return actions.ParseREST(c.action, values, now)
}

// methods returns the HTTP methods that the action accepts.
func (c *restCall) methods() []string {
	if c.action.Query {
		return []string{http.MethodGet, http.MethodHead, http.MethodPost}
	}
	return []string{http.MethodPost}
}

// readParameters returns the parameters of the query and the body. It sets c.body and c.query.
func (c *restCall) readParameters() (values arguments.Values, err error) {
	if c.body, err = readBody(c.http); err != nil {
		return nil, err
	}

	given := arguments.New(c.action.Shapes)
	if err := given.AddForm(queryOf(c.http)); err != nil {
		return nil, err
	}
	if err := c.addBody(given); err != nil {
		return nil, err
	}

	c.query = "Action=" + c.named + "&Version=" + currentVersion + given.Query()
	if len(c.query) > maxQuery {
		return nil, fmt.Errorf("the parameters are %d bytes long when percent-encoded; the limit is %d", len(c.query), maxQuery)
	}
	return given.Values(), nil
}

var errLongBody = fmt.Errorf("the body is longer than the limit of %d bytes", maxBody)

func readBody(r *http.Request) ([]byte, error) {
	switch {
	case r.ContentLength == 0:
		return nil, nil
	case r.ContentLength > maxBody:
		return nil, errLongBody
	}

	body, err := io.ReadAll(io.LimitReader(r.Body, maxBody+1))
	switch {
	case err != nil:
		return nil, fmt.Errorf("the body is incomplete, so this attempt had no effect: %w", err)
	case len(body) > maxBody:
		return nil, errLongBody
	}
	return body, nil
}

func (c *restCall) addBody(to *arguments.Set) error {
	if len(c.body) == 0 {
		return nil
	}

	contentType := c.http.Header.Get("Content-Type")
	switch mediaType, _, _ := mime.ParseMediaType(contentType); mediaType {
	case jsonType:
		return to.AddJSON(c.body)
	case formType:
		return to.AddForm(string(c.body))
	}
	return fmt.Errorf("the body has the Content-Type %.64q: use %s or %s", contentType, jsonType, formType)
}

func (c *restCall) copyFor(ctx context.Context, address string) (*http.Request, error) {
	r, err := newForwardedRequest(ctx, address, restPath+c.named, c.http.URL.RawQuery, bytes.NewReader(c.body))
	if err != nil {
		return nil, err
	}

	r.Header["Content-Type"] = c.http.Header["Content-Type"]
	return r, nil
}

func (c *restCall) status(header http.Header, err error) int {
	status := restStatus(err)
	switch status {
	case http.StatusUnauthorized:
		header.Set("WWW-Authenticate", `Bearer realm="localsnap"`)
	case http.StatusMethodNotAllowed:
		header.Set("Allow", strings.Join(c.methods(), ", "))
	case http.StatusServiceUnavailable:
		header.Set("Retry-After", retryAfter)
	}
	return status
}

func restStatus(err error) int {
	if err == nil {
		return http.StatusOK
	}
	if special, ok := errors.AsType[statusError](err); ok {
		return special.status
	}
	if apierror.IsUnauthenticated(err) {
		return http.StatusUnauthorized
	}

	switch apierror.From(err).Code {
	case client.BadRequest, client.InvalidArgument:
		return http.StatusBadRequest
	case client.InvalidUser:
		return http.StatusForbidden
	case client.NotExist:
		return http.StatusNotFound
	case client.Internal:
		return http.StatusInternalServerError
	case client.Stopped:
		return http.StatusServiceUnavailable
	}
	return http.StatusConflict
}

func (c *restCall) logged() string {
	if c.query == "" || c.http.Header.Get(headerQuery) != "" {
		return "Action=" + url.QueryEscape(c.named)
	}
	return c.query
}

// A statusError is a refusal whose HTTP status at /api/ is more specific than its code.
type statusError struct {
	error
	status int
}

func (e statusError) Unwrap() error { return e.error }
