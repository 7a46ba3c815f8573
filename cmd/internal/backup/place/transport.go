package place

import (
	"bufio"
	"context"
	"crypto/x509"
	"fmt"
	"io"
	"net"
	"net/http"
	"regexp"
	"time"

	"github.com/minio/minio-go/v7"
	"golang.org/x/crypto/x509roots/fallback/bundle"

	"github.com/localsnap/localsnap/internal/hosts"
)

const (
	// dialTimeout limits the wait for a connection, as in the client's own transport.
	dialTimeout = 30 * time.Second
	// maxIdle is the number of connections that stay open. It exceeds the requests that a backup has in flight, each
	// of which could otherwise need a TLS handshake.
	maxIdle = 128
)

// newTransport returns the HTTP transport for S3 and its credential services.
func newTransport() (*http.Transport, error) {
	transport, err := minio.DefaultTransport(true)
	if err != nil {
		return nil, err
	}

	transport.MaxIdleConnsPerHost = maxIdle
	transport.DialContext = func(ctx context.Context, _, address string) (net.Conn, error) {
		return hosts.Dial(ctx, &net.Dialer{Timeout: dialTimeout}, address)
	}
	transport.TLSClientConfig.RootCAs, err = rootCAs()
	return transport, err
}

// rootCAs returns the system's trusted roots, which honor SSL_CERT_FILE and SSL_CERT_DIR. On a
// system that has none, such as a scratch container, it returns Mozilla's roots, which are compiled
// in. They are parsed here and not at program start, which every command would pay for.
func rootCAs() (*x509.CertPool, error) {
	pool := x509.NewCertPool()
	if system, err := x509.SystemCertPool(); err != nil || !system.Equal(pool) {
		return system, err
	}
	for root := range bundle.Roots() {
		cert, err := x509.ParseCertificate(root.Certificate)
		if err != nil {
			return nil, fmt.Errorf("built-in root certificate: %w", err)
		}
		pool.AddCertWithConstraint(cert, root.Constraint)
	}
	return pool, nil
}

// replyChecker turns replies that come from a proxy instead of S3 into transient errors. The S3
// client would take a proxy's 404 page for a missing object, and its maintenance page for an empty
// listing. Either could make Prune delete data that is still needed.
//
// Replies to HEAD have no body and cannot be checked, so ErrNotExist from Stat is only a hint.
type replyChecker struct{ http.RoundTripper }

var (
	errorXML   = regexp.MustCompile(`<(\w+:)?Error\b`)
	listingXML = regexp.MustCompile(`<(\w+:)?List`)
)

func (c replyChecker) RoundTrip(r *http.Request) (*http.Response, error) {
	reply, err := c.RoundTripper.RoundTrip(r)
	if err != nil {
		return nil, err
	}
	var want *regexp.Regexp
	switch {
	case reply.StatusCode == http.StatusNotFound && r.Method != http.MethodHead && reply.Header.Get("X-Amz-Request-Id") == "":
		want = errorXML
	case reply.StatusCode == http.StatusOK && r.URL.Query().Has("list-type"):
		want = listingXML
	default:
		return reply, nil
	}
	body := bufio.NewReader(reply.Body)
	if start, _ := body.Peek(1024); !want.Match(start) { // a short body is judged by what arrived
		reply.Body.Close()
		return nil, fmt.Errorf("reply is not from an S3 server: %s %.60q", reply.Status, start)
	}
	reply.Body = struct {
		io.Reader
		io.Closer
	}{body, reply.Body}
	return reply, nil
}
