// Package kube is a small client of the Kubernetes REST API, for a process that runs in a pod.
//
// It does not retry and has no cache: callers poll, and every read is consistent.
package kube

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"time"
)

const (
	// accountDir is where the kubelet mounts the credentials of a pod's service account.
	accountDir = "/var/run/secrets/kubernetes.io/serviceaccount"

	requestTimeout = 10 * time.Second
	maxReply       = 64 << 20 // bytes
	pageSize       = 500      // objects
	maxIdle        = 16       // connections

	plainJSON = "application/json"
)

// Client sends requests to the API server. It is safe for concurrent use.
type Client struct {
	address string
	account string

	mu        sync.Mutex
	transport *http.Transport // nil before the first request and after a connection has failed
}

// New returns a client for the API server at HOST:PORT. The directory account holds the files
// token and ca.crt, which may change at any time.
func New(address, account string) *Client { return &Client{address: address, account: account} }

// InCluster returns a client that uses the service account of this process's pod.
func InCluster() (*Client, error) {
	host, port := os.Getenv("KUBERNETES_SERVICE_HOST"), os.Getenv("KUBERNETES_SERVICE_PORT")
	if host == "" || port == "" {
		return nil, errors.New("KUBERNETES_SERVICE_HOST or KUBERNETES_SERVICE_PORT is not set: run this command in a pod")
	}
	c := New(net.JoinHostPort(host, port), accountDir)
	if _, err := c.token(); err != nil {
		return nil, fmt.Errorf("%w: set automountServiceAccountToken in the pod", err)
	}
	return c, nil
}

// Error is a request's rejection by the API server.
type Error struct {
	Status  int // HTTP status code
	Message string
}

func (e *Error) Error() string { return fmt.Sprintf("HTTP status %d: %s", e.Status, e.Message) }

// NotFound reports whether err means that the object does not exist.
func NotFound(err error) bool { return hasStatus(err, http.StatusNotFound) }

// Conflict reports whether err means that a precondition failed, or that the object already exists.
func Conflict(err error) bool { return hasStatus(err, http.StatusConflict) }

func hasStatus(err error, status int) bool {
	var e *Error
	return errors.As(err, &e) && e.Status == status
}

// token reads the token for each request, because the kubelet rotates it.
func (c *Client) token() (string, error) {
	text, err := os.ReadFile(filepath.Join(c.account, "token"))
	return strings.TrimSpace(string(text)), err
}

// connections returns the current transport, and creates it if there is none.
func (c *Client) connections() (*http.Transport, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.transport != nil {
		return c.transport, nil
	}
	file := filepath.Join(c.account, "ca.crt")
	text, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(text) {
		return nil, fmt.Errorf("%s contains no certificate", file)
	}
	c.transport = &http.Transport{
		TLSClientConfig: &tls.Config{RootCAs: roots}, TLSHandshakeTimeout: requestTimeout,
		DialContext:         (&net.Dialer{Timeout: requestTimeout}).DialContext,
		MaxIdleConnsPerHost: maxIdle, IdleConnTimeout: time.Minute,
	}
	return c.transport, nil
}

// discard stops using a transport after one of its connections has failed. Its other connections
// may lead to the same dead API server, and its CA may have been replaced.
func (c *Client) discard(t *http.Transport) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.transport == t {
		c.transport = nil
	}
	t.CloseIdleConnections()
}

// A request is one call of the API.
type request struct {
	method string
	path   string
	query  url.Values
	accept string // media type of the reply; empty means plainJSON
	body   any    // sent as JSON, or as a JSON merge patch with PATCH; may be nil
	patch  string // media type of another kind of patch
}

// do sends r and decodes the response into reply, unless that is nil.
func (c *Client) do(ctx context.Context, r request, reply any) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	body, err := c.roundTrip(ctx, r)
	if err == nil && reply != nil {
		err = json.Unmarshal(body, reply)
	}
	if err != nil {
		return fmt.Errorf("%s %s in Kubernetes: %w", r.method, r.path, err)
	}
	return nil
}

// roundTrip sends r and returns the body of a successful response.
func (c *Client) roundTrip(ctx context.Context, r request) ([]byte, error) {
	out, err := c.encode(ctx, r)
	if err != nil {
		return nil, err
	}
	transport, err := c.connections()
	if err != nil {
		return nil, err
	}
	var body []byte
	response, err := transport.RoundTrip(out)
	if err == nil {
		defer response.Body.Close()
		body, err = io.ReadAll(http.MaxBytesReader(nil, response.Body, maxReply))
	}
	if err != nil {
		c.discard(transport)
		return nil, err
	}
	if response.StatusCode/100 != 2 {
		var status struct{ Message string }
		_ = json.Unmarshal(body, &status) // a proxy may reply with plain text
		return nil, &Error{response.StatusCode, cmp.Or(status.Message, http.StatusText(response.StatusCode))}
	}
	return body, nil
}

func (c *Client) encode(ctx context.Context, r request) (*http.Request, error) {
	token, err := c.token()
	if err != nil {
		return nil, err
	}
	var body []byte
	if r.body != nil {
		if body, err = json.Marshal(r.body); err != nil {
			return nil, err
		}
	}
	target := url.URL{Scheme: "https", Host: c.address, Path: r.path, RawQuery: r.query.Encode()}
	out, err := http.NewRequestWithContext(ctx, r.method, target.String(), bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	out.Header.Set("Authorization", "Bearer "+token)
	out.Header.Set("User-Agent", "localsnap")
	out.Header.Set("Accept", cmp.Or(r.accept, plainJSON))
	if r.method == http.MethodPatch {
		out.Header.Set("Content-Type", cmp.Or(r.patch, "application/merge-patch+json"))
	} else if r.body != nil {
		out.Header.Set("Content-Type", plainJSON)
	}
	return out, nil
}

func get[T any](ctx context.Context, c *Client, path string) (object T, err error) {
	err = c.do(ctx, request{method: http.MethodGet, path: path}, &object)
	return object, err
}

// A page is a part of a list, or of a table if the request accepts one.
type page[T any] struct {
	Metadata struct{ Continue string }
	Items    []T

	ColumnDefinitions []column
	Rows              []struct{ Cells []any }
}

type column struct{ Name string }

// list calls take with each page of a list. All pages are from one point in time.
func list[T any](ctx context.Context, c *Client, r request, take func(page[T]) error) error {
	query := url.Values{"limit": {strconv.Itoa(pageSize)}}
	maps.Copy(query, r.query)
	r.method, r.query = http.MethodGet, query
	for {
		var p page[T]
		if err := c.do(ctx, r, &p); err != nil {
			return err
		}
		if err := take(p); err != nil || p.Metadata.Continue == "" {
			return err
		}
		query.Set("continue", p.Metadata.Continue)
	}
}

// deleteOptions is the body of a DELETE request.
type deleteOptions struct {
	Preconditions struct {
		UID string `json:"uid"`
	} `json:"preconditions"`
	GracePeriodSeconds *int64 `json:"gracePeriodSeconds,omitempty"`
}

// delete deletes the object at path only if it has the given UID. It succeeds if that object is
// already gone. A nil grace period means the object's own.
func (c *Client) delete(ctx context.Context, path, uid string, grace *int64) error {
	options := deleteOptions{GracePeriodSeconds: grace}
	options.Preconditions.UID = uid
	err := c.do(ctx, request{method: http.MethodDelete, path: path, body: options}, nil)
	if NotFound(err) || Conflict(err) {
		return nil
	}
	return err
}
