package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/cmd/internal/login"
	"github.com/localsnap/localsnap/cmd/internal/login/disklogin"
	"github.com/localsnap/localsnap/cmd/internal/login/transport"
)

// credentials holds the authentication flags of client commands.
type credentials struct {
	TLS       string `name:"tls" env:"LOCALSNAP_TLS" placeholder:"DIR" help:"Certificate directory from localsnap cert user, for servers that run with --tls. With a token, it needs only the CA certificate (env ${env})."`
	TokenFile string `env:"LOCALSNAP_TOKEN_FILE" placeholder:"PATH" help:"File that contains a token from localsnap token create (env ${env}). LOCALSNAP_TOKEN can hold the token itself instead."`
	Socket    string `env:"LOCALSNAP_SOCKET" placeholder:"PATH" help:"Path of admin.sock in a local server's data directory. Access to the socket grants administrator rights (env ${env})."`

	anyDates bool // accept a certificate that is not valid by this machine's clock
	https    bool // the user has written a server as an https URL

	variableToken string           // from LOCALSNAP_TOKEN
	diskLogin     *disklogin.Login // if set, it replaces the files and the variables

	proxy func(address string) transport.Proxy // see transport.Config; set by access.connect
}

// trustsSystem reports whether the system's authorities verify the servers, as a load balancer with a public
// certificate requires. A client that has the cluster's CA trusts only that.
func (c credentials) trustsSystem() bool {
	hasOtherWay := c.TLS != "" || c.Socket != ""
	return c.https && c.hasToken() && !hasOtherWay
}

// client returns an API client for servers, and the user name from the client
// certificate, if there is one.
func (c credentials) client(servers []address.Server, stderr io.Writer) (api *client.Client, name string, err error) {
	var token string
	if c.hasToken() {
		if token, err = c.readToken(); err != nil {
			return nil, "", fmt.Errorf("--token-file: %w", err)
		}
	}

	switch {
	case c.Socket != "":
		api = socketClient(c.Socket)
	case c.TLS != "":
		api, name, err = c.clusterClient(servers, stderr)
	case c.trustsSystem():
		api = c.httpsClient(servers, c.authorities().TLS)
	default:
		api, err = c.plainClient(servers, token)
	}
	if err != nil {
		return nil, "", err
	}

	if c.hasToken() {
		api.Token, api.ReloadToken = token, c.readToken
	}
	if c.diskLogin != nil {
		api.ReloadToken = func() (string, error) { return c.diskLogin.Token(api) }
	}
	return api, name, nil
}

func socketClient(path string) *client.Client {
	dial := func(ctx context.Context, _, _ string) (net.Conn, error) {
		return (&net.Dialer{Timeout: dialTimeout}).DialContext(ctx, "unix", path)
	}

	api := client.New("localhost")
	api.HTTP.Transport = &http.Transport{DialContext: dial, IdleConnTimeout: idleTimeout}
	return api
}

// clusterClient returns a client that trusts only the cluster's CA, and only its servers and balancers.
func (c credentials) clusterClient(servers []address.Server, stderr io.Writer) (api *client.Client, name string, err error) {
	id, err := identity.Open(c.TLS, newLog(stderr, slog.LevelWarn))
	if err == nil && !c.anyDates {
		err = id.Valid()
	}
	if err != nil {
		return nil, "", fmt.Errorf("--tls: %w", err)
	}

	if cert := id.Certificate(); cert != nil {
		holder := identity.HolderOf(cert)
		name = holder.Name
		if holder.Is(identity.Server, identity.Chunkserver, identity.Gateway) { // roles never use a proxy
			c.proxy = nil
		}
	}
	verify := func(host string) *tls.Config { return id.Reach(host, identity.Server, identity.Balancer) }
	return c.httpsClient(servers, verify), name, nil
}

func (c credentials) httpsClient(servers []address.Server, verify func(host string) *tls.Config) *client.Client {
	var urls []string
	for _, s := range servers {
		urls = append(urls, transport.URL(s.String()))
	}

	api := client.New(urls...)
	api.HTTP.Transport = transport.New(transport.Config{TLS: verify, Proxy: c.proxy, ProxyTLS: c.authorities().TLS})
	return api
}

var errNeedsToken = errors.New("needs a token: use --token-file, LOCALSNAP_TOKEN or localsnap login")

// plainClient returns a client without TLS, unless that would expose the token or cannot be what the user means.
func (c credentials) plainClient(servers []address.Server, token string) (*client.Client, error) {
	if c.https && servers[0].Port == login.HTTPSPort { // on other ports, such a URL can name a server without TLS
		return nil, fmt.Errorf("https://%s %w", servers[0], errNeedsToken)
	}
	for _, s := range servers {
		if token != "" && !s.IsLoopback() {
			return nil, fmt.Errorf("%s: the token would be sent to %s unencrypted: use --tls, or the https URL of a load balancer", c.tokenSource(), s)
		}
	}
	return client.New(address.Texts(servers)...), nil
}

// unknownAuthority reports whether a connection failed because no trusted authority has signed the peer's certificate.
func unknownAuthority(err error) bool { return errors.As(err, new(x509.UnknownAuthorityError)) }

// authorities returns the system's authorities, as the command or its disk finds them.
func (c credentials) authorities() transport.Authorities {
	if c.diskLogin != nil {
		return c.diskLogin.Authorities()
	}
	return transport.AuthoritiesFromEnvironment()
}

const (
	// dialTimeout limits the wait for a connection to a local socket or port.
	dialTimeout = 2 * time.Second
	// idleTimeout closes unused connections to a socket.
	idleTimeout = 30 * time.Second
)
