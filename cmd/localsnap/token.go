package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/url"
	"os"
	"strings"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/node/setup"
	"github.com/localsnap/localsnap/cmd/role"
	"github.com/localsnap/localsnap/fsm"
)

type tokenCmd struct {
	access `embed:""`

	Create tokenCreate `cmd:"" help:"Create and print a token. The first token makes authentication mandatory."`
	List   tokenList   `cmd:"" help:"List tokens by hash."`
	Revoke tokenRevoke `cmd:"" help:"Revoke a token."`
}

func (*tokenCmd) Help() string {
	return `A token authenticates an HTTP API client that has no certificate. Creating the first token permanently enables
authentication for all requests. Create it through the admin socket of any server, which never requires credentials:

  export LOCALSNAP_SOCKET=/var/lib/localsnap/server/admin.sock
  (umask 077; localsnap token create ann >ann.token)
  curl --cacert ca-cert.pem -H "Authorization: Bearer $(cat ann.token)" 'https://10.0.0.1:5555/SnapshotCloneService?...&User=ann'

Clients that support only basic authentication can send the token as the password:

  curl -u "ann:$(cat ann.token)" ...`
}

type tokenCreate struct {
	For   string `arg:"" name:"user" help:"User that the token authenticates."`
	Admin bool   `help:"Grant administrator rights: act as any user and manage the cluster."`
	Login bool   `help:"Print a link that logs in to the web UI instead. It works once, within an hour."`
	Force bool   `help:"Do not ask before creating the first token."`
}

func (c *tokenCreate) Run(ctx context.Context, a *access) error {
	if err := c.warnFirst(ctx, a); err != nil {
		return err
	}
	if c.Login {
		link, err := c.link(ctx, a)
		if err != nil {
			return err
		}
		return a.say(map[string]string{"Link": link}, "%s", link)
	}
	secret, hash := client.NewToken()
	if err := tell(ctx, a, a.api.CreateToken, client.CreateTokenRequest{Hash: hash, For: c.For, Admin: c.Admin}); err != nil {
		return err
	}
	return a.say(map[string]string{"Token": secret, "Hash": hash}, "%s", secret)
}

// loginLink returns a link that logs in to the web UI as an administrator, once.
func loginLink(ctx context.Context, a *access) (string, error) {
	return (&tokenCreate{For: fsm.Root, Admin: true}).link(ctx, a)
}

// link creates a login link with the rights that c describes.
func (c *tokenCreate) link(ctx context.Context, a *access) (string, error) {
	secret, hash := client.NewToken()
	reply, err := get(ctx, a, a.api.CreateLogin, client.CreateTokenRequest{Hash: hash, For: c.For, Admin: c.Admin})
	if err != nil {
		return "", err
	}
	link, err := url.Parse(reply.URL)
	if err != nil {
		return "", fmt.Errorf("the leader's address: %w", err)
	}
	if a.Socket == "" && len(a.Servers) == 1 { // may be a load balancer or a tunnel, and the only way in
		link.Host = a.Servers[0].String()
	}
	link.Fragment = secret
	return link.String(), nil
}

// warnFirst explains the effect of a cluster's first token. On a terminal, it asks before locking out
// a caller who has no credentials and does not get an administrator's token.
func (c *tokenCreate) warnFirst(ctx context.Context, a *access) error {
	if a.TLS != "" || a.TokenFile != "" {
		return nil // authentication is already required
	}
	existing, err := get(ctx, a, a.api.ListTokens, client.ListTokensRequest{})
	if err != nil || len(existing.Tokens) > 0 {
		return advise(err, c.For)
	}
	fmt.Fprintf(a.err, `warning: the first token enables authentication permanently. Every API request then needs a token or certificate,
including your own and those of attached disks, Docker, CSI and the web UI.
`)
	if c.Admin && !c.Login {
		fmt.Fprintln(a.err, "Save this token in a file with mode 0600, and pass that as --token-file or LOCALSNAP_TOKEN_FILE.")
	}
	socket := a.Socket
	if socket == "" { // a socket found on this machine could belong to another cluster
		socket = "SOCKET"
		fmt.Fprintf(a.err, "Every server has an admin SOCKET that needs no token: %s, or data/server1/%s of localsnap dev.\n", setup.Installed().ServerSocket(), role.AdminSocket)
	}
	fmt.Fprintf(a.err, `To get back in as an administrator:
  (umask 077; localsnap token create root --admin --socket %s >root.token)
  export LOCALSNAP_TOKEN_FILE=$PWD/root.token
`, argument(socket))
	if c.Force || c.Admin && !c.Login || a.Socket != "" || !isTerminal(os.Stdin) || !isTerminal(a.err) {
		return nil
	}
	return confirm(ctx, os.Stdin, a.err, "Create the first token?")
}

type tokenList struct{}

func (*tokenList) Run(ctx context.Context, a *access) error {
	reply, err := get(ctx, a, a.api.ListTokens, client.ListTokensRequest{})
	if err != nil {
		return err
	}
	return a.show(reply.Tokens, func(w io.Writer) error {
		return table(w, "HASH\tUSER\tADMIN\tCREATED", len(reply.Tokens), func(i int) row {
			t := reply.Tokens[i]
			return row{fmt.Sprintf("%.16s", t.Hash), t.User, t.Admin, timeText(t.Time)}
		})
	})
}

type tokenRevoke struct {
	Hash string `arg:"" help:"Hash of the token, or a unique prefix of it."`
}

func (c *tokenRevoke) Validate() error {
	if c.Hash == "" { // probably an unset shell variable; it would match every hash
		return errors.New("the token hash is empty (localsnap token list shows the hashes)")
	}
	return nil
}

func (c *tokenRevoke) Run(ctx context.Context, a *access) error {
	reply, err := get(ctx, a, a.api.ListTokens, client.ListTokensRequest{})
	if err != nil {
		return err
	}
	var found []client.Token
	for _, t := range reply.Tokens {
		if strings.HasPrefix(t.Hash, c.Hash) {
			found = append(found, t)
		}
	}
	if len(found) != 1 {
		return fmt.Errorf("hash prefix %q matches %d tokens; see localsnap token list", c.Hash, len(found))
	}
	if err := tell(ctx, a, a.api.RevokeToken, client.RevokeTokenRequest{Hash: found[0].Hash}); err != nil {
		return err
	}
	return a.say(found[0], "revoked a token of %s", found[0].User)
}
