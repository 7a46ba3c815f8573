package api

import (
	"context"
	"io"
	"net/http"
	"net/url"
	"time"

	"github.com/localsnap/localsnap/api/internal/actions"
)

// A call is an HTTP request for an action. It hides the differences between the API's two forms from serve:
// /api/ACTION (restCall), and the Curve form (curveCall).
type call interface {
	// decode reads and parses the request. It must precede the other methods.
	decode(now time.Time) (actions.Request, error)
	// copyFor returns the HTTP request that forwards the call to the leader at address. Its method is POST, because
	// net/http retries a GET by itself.
	copyFor(ctx context.Context, address string) (*http.Request, error)
	// status returns the HTTP status for err, which may be nil, and sets the headers that belong to that status.
	status(header http.Header, err error) int
	// logged returns the parameters for the log.
	logged() string
}

// newForwardedRequest returns a POST for the leader at address, with exactly the given query.
func newForwardedRequest(ctx context.Context, address, path, query string, body io.Reader) (*http.Request, error) {
	target := url.URL{Scheme: "http", Host: address, Path: path}
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, target.String(), body)
	if err != nil {
		return nil, err
	}

	// A server reads a "#" as a part of the query, but the parser of URLs would drop the query from there on.
	r.URL.RawQuery = query
	return r, nil
}

// queryOf returns the query of r, with its continuation in a header.
func queryOf(r *http.Request) string {
	if more := r.Header.Get(headerQuery); more != "" {
		return r.URL.RawQuery + "&" + more
	}
	return r.URL.RawQuery
}
