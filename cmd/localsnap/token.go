package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/localsnap/localsnap/api/client"
)

type tokenCmd struct {
	access `embed:""`

	Create tokenCreate `cmd:"" help:"Create and print a token. The first token makes authentication mandatory."`
	List   tokenList   `cmd:"" help:"List tokens by hash."`
	Revoke tokenRevoke `cmd:"" help:"Revoke a token."`
}

func (*tokenCmd) Help() string {
	return `A token authenticates an HTTP API client that has no certificate. Creating the first token permanently enables
authentication for all requests. Create it through a server's admin socket, which never requires credentials:

  export LOCALSNAP_SOCKET=/var/lib/localsnap/server/admin.sock
  (umask 077; localsnap token create ann >ann.token)
  curl --cacert ca-cert.pem -H "Authorization: Bearer $(cat ann.token)" 'https://10.0.0.1:5555/SnapshotCloneService?...&User=ann'

Clients that support only basic authentication can send the token as the password:

  curl -u "ann:$(cat ann.token)" ...`
}

type tokenCreate struct {
	For   string `arg:"" name:"user" help:"User that the token authenticates."`
	Admin bool   `help:"Grant administrator rights: act as any user and manage the cluster."`
}

func (c *tokenCreate) Run(ctx context.Context, a *access) error {
	secret, hash := client.NewToken()
	if err := tell(ctx, a, a.api.CreateToken, client.CreateTokenRequest{Hash: hash, For: c.For, Admin: c.Admin}); err != nil {
		return err
	}
	return a.say(map[string]string{"Token": secret, "Hash": hash}, "%s", secret)
}

type tokenList struct{}

func (*tokenList) Run(ctx context.Context, a *access) error {
	reply, err := get(ctx, a, a.api.ListTokens, client.ListTokensRequest{})
	if err != nil {
		return err
	}
	return a.show(reply.Tokens, func(w io.Writer) error {
		return table(w, "HASH\tUSER\tADMIN\tCREATED", len(reply.Tokens), func(i int) string {
			t := reply.Tokens[i]
			return fmt.Sprintf("%.16s\t%s\t%t\t%s", t.Hash, t.User, t.Admin, timeText(t.Time))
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
