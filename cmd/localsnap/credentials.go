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
	"strings"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/cluster/identity"
	"github.com/localsnap/localsnap/cmd/internal/node/login"
	"github.com/localsnap/localsnap/internal/hosts"
	"github.com/localsnap/localsnap/internal/tunnel"
)

// credentials holds the authentication flags of client commands.
type credentials struct {
	TLS       string `name:"tls" env:"LOCALSNAP_TLS" placeholder:"DIR" help:"Certificate directory from localsnap cert user, for servers that run with --tls. With a token, it needs only the CA certificate (env ${env})."`
	TokenFile string `env:"LOCALSNAP_TOKEN_FILE" placeholder:"PATH" help:"File that contains a token from localsnap token create (env ${env})."`
	Socket    string `env:"LOCALSNAP_SOCKET" placeholder:"PATH" help:"Path of admin.sock in a local server's data directory. Access to the socket grants administrator rights (env ${env})."`

	anyDates bool // accept a certificate that is not valid by this machine's clock
	https    bool // the user has written a server as an https URL
}

// trustsSystem reports whether the system's authorities verify the servers, as a load balancer with a public
// certificate requires. A client that has the cluster's CA trusts only that.
func (c credentials) trustsSystem() bool {
	hasOtherWay := c.TLS != "" || c.Socket != ""
	return c.https && c.TokenFile != "" && !hasOtherWay
}

// client returns an API client for servers, and the user name from the client
// certificate, if there is one.
func (c credentials) client(servers []address.Server, stderr io.Writer) (api *client.Client, name string, err error) {
	addresses := address.Texts(servers)
	if c.Socket != "" {
		addresses = []string{"localhost"}
	}
	api = client.New(addresses...)
	if plain, ok := api.HTTP.Transport.(*http.Transport); ok {
		plain.DialContext = func(ctx context.Context, _, address string) (net.Conn, error) {
			return hosts.Dial(ctx, &net.Dialer{Timeout: dialTimeout}, address)
		}
	}
	if c.TokenFile != "" {
		api.ReloadToken = c.readToken
		if api.Token, err = c.readToken(); err != nil {
			return nil, "", fmt.Errorf("--token-file: %w", err)
		}
	}
	switch {
	case c.Socket != "":
		setDialer(api, func(ctx context.Context, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "unix", c.Socket)
		})
	case c.TLS != "":
		id, err := identity.Open(c.TLS, newLog(stderr, slog.LevelWarn))
		if err == nil && !c.anyDates {
			err = id.Valid()
		}
		if err != nil {
			return nil, "", fmt.Errorf("--tls: %w", err)
		}
		setDialer(api, id.Dialer(identity.Server, identity.Balancer))
		if cert := id.Certificate(); cert != nil {
			name = identity.HolderOf(cert).Name
		}
	case c.trustsSystem():
		setDialer(api, dialPublic)
	case c.https && servers[0].Port == login.HTTPSPort: // on other ports, such a URL can name a server without TLS
		return nil, "", fmt.Errorf("https://%s needs a token: use --token-file, or localsnap login", servers[0])
	case api.Token != "":
		for _, s := range servers {
			if !s.IsLoopback() {
				return nil, "", fmt.Errorf("--token-file: the token would be sent to %s unencrypted: use --tls, or the https URL of a load balancer", s)
			}
		}
	}
	return api, name, nil
}

// dialPublic opens a TLS connection. The peer's certificate must name the dialed host, and come from one of the
// system's authorities.
func dialPublic(ctx context.Context, address string) (net.Conn, error) {
	conn, err := hosts.Dial(ctx, new(net.Dialer), address)
	if err != nil {
		return nil, err
	}

	secured := tls.Client(tunnel.BelowTLS(conn), &tls.Config{ServerName: hosts.Of(address)})
	if err := secured.HandshakeContext(ctx); err != nil {
		conn.Close()
		return nil, err
	}
	return secured, nil
}

// unknownAuthority reports whether a connection failed because no trusted authority has signed the peer's certificate.
func unknownAuthority(err error) bool { return errors.As(err, new(x509.UnknownAuthorityError)) }

func (c credentials) readToken() (string, error) {
	token, err := identity.ReadSecret(c.TokenFile)
	return strings.TrimSpace(string(token)), err
}

const (
	// dialTimeout limits the wait for a connection before the next server is tried, as in package client.
	dialTimeout = 2 * time.Second
	// idleTimeout closes unused connections. A request on one whose server has died would wait for 15 s.
	idleTimeout = 30 * time.Second
)

// setDialer makes api open its connections with dial.
func setDialer(api *client.Client, dial func(ctx context.Context, address string) (net.Conn, error)) {
	api.HTTP.Transport = &http.Transport{DialContext: func(ctx context.Context, _, address string) (net.Conn, error) {
		ctx, cancel := context.WithTimeout(ctx, dialTimeout)
		defer cancel()
		return dial(ctx, address)
	}, IdleConnTimeout: idleTimeout}
}
