package main

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"strings"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/cluster/identity"
)

// credentials are how users prove who they are, where servers ask for that.
type credentials struct {
	TLS       string `name:"tls" env:"LOCALSNAP_TLS" placeholder:"DIR" help:"Your certificate, from localsnap cert user, or only the authority's if you have a token. For servers that run with --tls (env ${env})."`
	TokenFile string `env:"LOCALSNAP_TOKEN_FILE" placeholder:"PATH" help:"File with your token, from localsnap token create (env ${env})."`
	Socket    string `env:"LOCALSNAP_SOCKET" placeholder:"PATH" help:"The admin.sock in the data directory of a server on this machine. Anybody who may open it is an administrator (env ${env})."`
}

// client returns a client of the servers, and the name in the user's
// certificate, if there is one.
func (c credentials) client(servers []address.Server, stderr io.Writer) (api *client.Client, name string, err error) {
	addresses := address.Texts(servers)
	if c.Socket != "" {
		addresses = []string{"localhost"}
	}
	api = client.New(addresses...)
	if c.TokenFile != "" {
		token, err := identity.ReadSecret(c.TokenFile)
		if err != nil {
			return nil, "", fmt.Errorf("--token-file: %w", err)
		}
		api.Token = strings.TrimSpace(string(token))
	}
	switch {
	case c.Socket != "":
		speak(api, func(ctx context.Context, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "unix", c.Socket)
		})
	case c.TLS != "":
		id, err := identity.Open(c.TLS, newLog(stderr, slog.LevelWarn))
		if err == nil {
			err = id.Valid()
		}
		if err != nil {
			return nil, "", fmt.Errorf("--tls: %w", err)
		}
		speak(api, id.Dialer(identity.Server, identity.Balancer))
		if cert := id.Certificate(); cert != nil {
			name = identity.HolderOf(cert).Name
		}
	case api.Token != "":
		for _, s := range servers {
			if !s.IsLoopback() {
				return nil, "", fmt.Errorf("--token-file: on the way to %s anybody could read the token: say --tls", s)
			}
		}
	}
	return api, name, nil
}

// speak has a client speak HTTP over connections that dial makes.
func speak(api *client.Client, dial func(ctx context.Context, address string) (net.Conn, error)) {
	api.HTTP.Transport = &http.Transport{DialContext: func(ctx context.Context, _, address string) (net.Conn, error) { return dial(ctx, address) }}
}
