// Package transport connects commands, relays and plugins to the API over HTTPS, directly or through a proxy.
//
// It speaks to the proxy itself. With http.Transport's own support, TLS would run without the settings of each
// connection and without tunnel.BelowTLS, and a failed proxy could not be bypassed.
package transport

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/localsnap/localsnap/api/tunnel"
	"github.com/localsnap/localsnap/internal/hosts"
)

const (
	// handshakeTimeout limits the TLS handshake of a direct connection, so that the client can try its next server.
	handshakeTimeout = 2 * time.Second
	// proxyTimeout limits all steps of a connection through a proxy.
	proxyTimeout = 10 * time.Second
	// proxyHeadStart is how long a silent proxy delays the direct connection.
	proxyHeadStart = 2 * time.Second
	// idleTimeout closes unused connections. A request on one whose server has died would wait for 15 s.
	idleTimeout = 30 * time.Second
)

var errPlainHTTP = errors.New("this client sends no request without TLS")

// Config describes the connections of a transport. Its functions are called for each connection.
type Config struct {
	// TLS returns the settings that verify a server.
	TLS func(host string) *tls.Config
	// Proxy returns the proxy settings for a HOST:PORT. It may be nil.
	Proxy func(address string) Proxy
	// ProxyTLS returns the settings that verify a proxy with an https URL. Proxy requires it.
	ProxyTLS func(host string) *tls.Config
}

// New returns a transport that accepts only https URLs.
func New(config Config) *http.Transport {
	d := &dialer{Config: config}
	return &http.Transport{
		DialTLSContext:  d.dial,
		DialContext:     func(context.Context, string, string) (net.Conn, error) { return nil, errPlainHTTP },
		IdleConnTimeout: idleTimeout,
	}
}

// URL returns the base URL for a HOST:PORT. It omits the default port, because some balancers compare the header
// Host with their bare name.
func URL(address string) string {
	u := url.URL{Scheme: "https", Host: strings.TrimSuffix(address, ":443")}
	return u.String()
}

type dialer struct {
	Config
	tcp hosts.Dialer
}

func (d *dialer) dial(ctx context.Context, _, address string) (net.Conn, error) {
	if d.Proxy == nil {
		return d.dialDirect(ctx, address)
	}

	proxy, invalid := d.Proxy(address).serving(address)
	if proxy != nil {
		return d.dialEither(ctx, proxy, address)
	}

	conn, err := d.dialDirect(ctx, address)
	if err != nil && invalid != nil {
		return nil, bothFailed(invalid, err)
	}
	return conn, err
}

// dialEither connects through a proxy. If that fails or is slow, it also connects directly, and the first success wins.
func (d *dialer) dialEither(ctx context.Context, proxy *url.URL, address string) (net.Conn, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	var proxied net.Conn
	var proxyErr error
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		if proxied, proxyErr = d.dialProxied(ctx, proxy, address); proxyErr == nil {
			cancel()
		}
	}()

	select {
	case <-ended:
		if proxyErr == nil {
			return proxied, nil
		}
	case <-time.After(proxyHeadStart):
	}

	direct, err := d.dialDirect(ctx, address)
	if err == nil {
		cancel()
	}
	<-ended

	switch {
	case proxyErr != nil && err != nil:
		return nil, bothFailed(fmt.Errorf("proxy %s: %w", proxy.Host, proxyErr), err)
	case proxyErr != nil:
		return direct, nil
	case err == nil:
		direct.Close()
	}
	return proxied, nil
}

func bothFailed(proxy, direct error) error {
	return fmt.Errorf("%w; without the proxy: %w", proxy, direct)
}

func (d *dialer) dialDirect(ctx context.Context, address string) (net.Conn, error) {
	conn, err := d.tcp.DialContext(ctx, "tcp", address)
	if err != nil {
		return nil, err
	}

	config := d.TLS(hosts.Of(address))
	ctx, cancel := context.WithTimeout(ctx, handshakeTimeout)
	defer cancel()
	return handshake(ctx, tunnel.BelowTLS(conn), config)
}

func (d *dialer) dialProxied(ctx context.Context, proxy *url.URL, address string) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, proxyTimeout)
	defer cancel()

	conn, err := d.passProxy(ctx, proxy, address)
	if err != nil {
		return nil, err
	}
	return handshake(ctx, tunnel.BelowTLS(conn), d.TLS(hosts.Of(address)))
}

// handshake starts TLS on conn. If that fails, it closes conn.
func handshake(ctx context.Context, conn net.Conn, config *tls.Config) (net.Conn, error) {
	secured := tls.Client(conn, config)
	if err := secured.HandshakeContext(ctx); err != nil {
		conn.Close()
		return nil, &net.OpError{Op: "dial", Net: "tcp", Addr: conn.RemoteAddr(), Err: err}
	}
	return secured, nil
}
