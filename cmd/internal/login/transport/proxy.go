package transport

import (
	"bufio"
	"cmp"
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"strings"

	"golang.org/x/net/http/httpproxy"
	socks "golang.org/x/net/proxy"
)

// maxProxyReply limits the head of a proxy's reply, in bytes.
const maxProxyReply = 64 << 10

// proxyPorts has the default port of each supported scheme.
var proxyPorts = map[string]string{"http": "80", "https": "443", "socks5": "1080", "socks5h": "1080"}

// errInvalidProxy omits the URL, because an invalid one can have its password anywhere.
var errInvalidProxy = errors.New("HTTPS_PROXY is invalid: use http://USER:PASSWORD@HOST:PORT, with a percent-encoded password")

// Proxy holds the proxy settings of a client. The zero value means no proxy.
type Proxy struct {
	URL    string // as in HTTPS_PROXY; it may contain a password
	Except string // as in NO_PROXY
}

// ProxyFromEnvironment returns the settings in HTTPS_PROXY and NO_PROXY, or in their lowercase forms.
func ProxyFromEnvironment() Proxy {
	config := httpproxy.FromEnvironment()
	return Proxy{URL: config.HTTPSProxy, Except: config.NoProxy}
}

// Check returns an error if the URL is invalid.
func (p Proxy) Check() error {
	if p.URL == "" {
		return nil
	}

	// Package httpproxy takes a URL that it cannot parse for no proxy.
	proxy, err := Proxy{URL: p.URL}.lookUp("example.com:443")
	if err != nil || proxy == nil {
		return errInvalidProxy
	}

	// A slash or a similar character in the password ends the host early, so the host is a part of the secret.
	passwordIsSplit := strings.Contains(proxy.Path+proxy.RawQuery+proxy.Fragment, "@")
	// That package also puts another scheme before a malformed URL, whose own scheme then counts as the host.
	lacksHost := proxy.Hostname() == "" || strings.HasPrefix(proxy.Path, "//")
	if passwordIsSplit || lacksHost || proxyPorts[proxy.Scheme] == "" {
		return errInvalidProxy
	}
	return nil
}

func (p Proxy) lookUp(address string) (*url.URL, error) {
	config := httpproxy.Config{HTTPSProxy: p.URL, NoProxy: p.Except}
	return config.ProxyFunc()(&url.URL{Scheme: "https", Host: address})
}

// serving returns the proxy for a HOST:PORT, or nil if the connection is direct. Loopback addresses are always direct.
func (p Proxy) serving(address string) (*url.URL, error) {
	if err := p.Check(); err != nil {
		return nil, err
	}
	return p.lookUp(address)
}

// passProxy returns a connection that a proxy has extended to address.
func (d *dialer) passProxy(ctx context.Context, proxy *url.URL, address string) (net.Conn, error) {
	at := net.JoinHostPort(proxy.Hostname(), cmp.Or(proxy.Port(), proxyPorts[proxy.Scheme]))
	if strings.HasPrefix(proxy.Scheme, "socks5") {
		return passSOCKS(ctx, at, proxy.User, address)
	}

	conn, err := d.tcp.DialContext(ctx, "tcp", at)
	if err == nil && proxy.Scheme == "https" {
		conn, err = handshake(ctx, conn, d.ProxyTLS(proxy.Hostname()))
	}
	if err != nil {
		return nil, err
	}

	stop := context.AfterFunc(ctx, func() { conn.Close() })
	err = requestConnect(conn, proxy.User, address)
	if !stop() {
		return nil, context.Cause(ctx)
	}
	if err != nil {
		conn.Close()
		return nil, err
	}
	return conn, nil
}

func requestConnect(conn net.Conn, user *url.Userinfo, address string) error {
	request := &http.Request{Method: http.MethodConnect, URL: &url.URL{Opaque: address}, Host: address, Header: make(http.Header)}
	if user != nil {
		password, _ := user.Password()
		request.Header.Set("Proxy-Authorization", "Basic "+base64.StdEncoding.EncodeToString([]byte(user.Username()+":"+password)))
	}
	if err := request.Write(conn); err != nil {
		return err
	}

	// The buffer cannot swallow any of the server's bytes, because in TLS the client sends first.
	reply, err := http.ReadResponse(bufio.NewReader(io.LimitReader(conn, maxProxyReply)), request)
	if err != nil {
		return err
	}
	if reply.StatusCode != http.StatusOK {
		return fmt.Errorf("it refuses CONNECT with HTTP status %d", reply.StatusCode)
	}
	return nil
}

func passSOCKS(ctx context.Context, at string, user *url.Userinfo, address string) (net.Conn, error) {
	var auth *socks.Auth
	if user != nil {
		password, _ := user.Password()
		auth = &socks.Auth{User: user.Username(), Password: password}
	}

	through, err := socks.SOCKS5("tcp", at, auth, nil)
	if err != nil {
		return nil, err
	}
	return through.(socks.ContextDialer).DialContext(ctx, "tcp", address)
}
