// Package inprocess lets an HTTP client call a handler without a connection.
package inprocess

import (
	"bytes"
	"io"
	"net/http"
)

// Transport is an http.RoundTripper that calls Handler with requests that have no body.
type Transport struct {
	Handler http.Handler
	// From, if not nil, passes its connection on: its client certificate authenticates the requests.
	From *http.Request
}

// RoundTrip implements http.RoundTripper.
func (t Transport) RoundTrip(r *http.Request) (*http.Response, error) {
	r = r.Clone(r.Context())
	r.Body = http.NoBody
	if t.From != nil {
		r.Host, r.TLS, r.RemoteAddr = t.From.Host, t.From.TLS, t.From.RemoteAddr
	}
	reply := &recorder{header: make(http.Header), status: http.StatusOK}
	t.Handler.ServeHTTP(reply, r)
	return &http.Response{
		StatusCode: reply.status, Header: reply.header, Body: io.NopCloser(&reply.body), ContentLength: int64(reply.body.Len()),
		Proto: "HTTP/1.1", ProtoMajor: 1, ProtoMinor: 1, Request: r,
	}, nil
}

// recorder buffers a response.
type recorder struct {
	header http.Header
	status int
	body   bytes.Buffer
}

func (r *recorder) Header() http.Header         { return r.header }
func (r *recorder) WriteHeader(status int)      { r.status = status }
func (r *recorder) Write(b []byte) (int, error) { return r.body.Write(b) }
