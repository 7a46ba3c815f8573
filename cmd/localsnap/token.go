package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/url"
	"os"
	"slices"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/login"
	"github.com/localsnap/localsnap/cmd/internal/setup"
	"github.com/localsnap/localsnap/cmd/role"
	"github.com/localsnap/localsnap/fsm"
)

type tokenCmd struct {
	access `embed:""`

	Create tokenCreate `cmd:"" help:"Create and print a token. The first token makes authentication mandatory."`
	List   tokenList   `cmd:"" help:"List tokens and unused login links by hash." example:""`
	Revoke tokenRevoke `cmd:"" help:"Revoke a token or a login link." example:"9f86d081"`
}

func (*tokenCmd) Help() string {
	return `A token authenticates an HTTP API client that has no certificate. Creating the first token permanently enables
authentication for all requests. Create it through the admin socket of any server, which never requires credentials:

  export LOCALSNAP_SOCKET=/var/lib/localsnap/server/admin.sock
  localsnap token create ann >ann.token
  sed 's/^/Authorization: Bearer /' ann.token | curl --cacert ca-cert.pem -H @- https://10.0.0.1:5555/api/GetQuota

Clients that support only basic authentication can send the token as the password.`
}

type tokenCreate struct {
	For      string          `arg:"" name:"user" help:"User that the token authenticates."`
	Name     string          `help:"Name that tells what the token is for, such as the machine or the job that has it."`
	Admin    bool            `help:"Grant administrator rights: act as any user and manage the cluster."`
	ForUsers string          `placeholder:"PATTERN" help:"Let the token manage the users that match a pattern such as 't-*': act for them, and set their quotas, limits and tokens."`
	ReadOnly bool            `help:"Allow no change and no access to secrets. With --admin, it suits dashboards and auditors."`
	Data     bool            `help:"Allow reading and writing the user's volumes through the API's address. With --read-only, allow only downloads of snapshots."`
	Expires  interval        `placeholder:"DURATION" help:"Lifetime, such as 90d. Default: that of your own token, or unlimited."`
	Invite   bool            `xor:"form" help:"Print one line for localsnap login, with the token, the servers and the CA certificate."`
	Login    bool            `xor:"form" help:"Print a link that logs in to the web UI instead. It works once, within an hour."`
	Balancer *login.Endpoint `placeholder:"URL" help:"Load balancer that the invitation or the link names instead of the servers, such as https://disks.example.com."`
	Force    bool            `help:"Do not ask before creating the first token."`
}

func (*tokenCreate) Help() string {
	return `If you redirect the output to a file, the command makes that file private. Through ssh or a pipe it cannot, so set
umask 077 there. For example:

  localsnap token create ann --invite >ann.invitation
  localsnap token create ci --data --name runner-7 >ci.token
  localsnap token create cloud --for-users 't-*' --data >cloud.token
  localsnap token create auditor --admin --read-only --expires 30d`
}

func (c *tokenCreate) Validate() error {
	if c.Data && c.Login {
		return errors.New("a login link cannot open data: omit --data or --login")
	}
	if c.ForUsers != "" && (c.Admin || c.Login) {
		return errors.New("--for-users works with neither --admin nor --login")
	}
	if c.Balancer != nil && !c.Invite && !c.Login {
		return errors.New("--balancer needs --invite or --login")
	}
	return nil
}

func (c *tokenCreate) request(hash string) client.CreateTokenRequest {
	return client.CreateTokenRequest{
		Hash: hash, Name: c.Name, For: c.For, ForUsers: c.ForUsers,
		Admin: c.Admin, ReadOnly: c.ReadOnly, Data: c.Data, Seconds: uint64(c.Expires),
	}
}

func (c *tokenCreate) Run(ctx context.Context, a *access) error {
	if err := c.warnFirst(ctx, a); err != nil {
		return err
	}
	if c.Invite {
		return c.invite(ctx, a)
	}
	if c.Login {
		link, err := c.link(ctx, a)
		if err != nil {
			return err
		}
		return a.say(map[string]string{"Link": link}, "%s", link)
	}
	secret, hash := client.NewToken()
	if err := tell(ctx, a, a.api.CreateToken, c.request(hash)); err != nil {
		return err
	}
	return a.say(map[string]string{"Token": secret, "Hash": hash}, "%s", secret)
}

// invite prints a new token as an invitation. It collects the rest first, because a cluster's first token
// locks out a caller who has none.
func (c *tokenCreate) invite(ctx context.Context, a *access) error {
	invitation, err := a.invitation(ctx, c.Balancer)
	if err != nil {
		return err
	}
	secret, hash := client.NewToken()
	if err := tell(ctx, a, a.api.CreateToken, c.request(hash)); err != nil {
		return err
	}
	invitation.Token = secret
	return a.say(map[string]string{"Invitation": invitation.Text(), "Hash": hash}, "%s", invitation.Text())
}

// loginLink returns a link that logs in to the web UI as an administrator, once.
func loginLink(ctx context.Context, a *access) (string, error) {
	return (&tokenCreate{For: fsm.Root, Admin: true}).link(ctx, a)
}

// link creates a login link with the rights that c describes.
func (c *tokenCreate) link(ctx context.Context, a *access) (string, error) {
	secret, hash := client.NewToken()
	reply, err := get(ctx, a, a.api.CreateLogin, c.request(hash))
	if err != nil {
		return "", err
	}
	link, err := url.Parse(reply.URL)
	if err != nil {
		return "", fmt.Errorf("the leader's address: %w", err)
	}

	https := a.trustsSystem()
	switch {
	case c.Balancer != nil:
		link.Host, https = c.Balancer.Server.String(), c.Balancer.HTTPS
	case a.Socket == "" && len(a.Servers) == 1: // may be a load balancer or a tunnel, and the only way in
		link.Host = a.Servers[0].String()
	}
	if https {
		link.Scheme = "https"
	}
	link.Fragment = secret
	return link.String(), nil
}

// warnFirst explains the effect of a cluster's first token. On a terminal, it asks before locking out
// a caller who has no credentials and does not get an administrator's token.
func (c *tokenCreate) warnFirst(ctx context.Context, a *access) error {
	if a.certificateDir() != "" || a.hasToken() {
		return nil // authentication is already required
	}
	existing, err := get(ctx, a, a.api.ListTokens, client.ListTokensRequest{})
	if err != nil || len(existing.Tokens) > 0 {
		return advise(err, c.For)
	}
	fmt.Fprintf(a.err, `warning: the first token enables authentication permanently. Every API request then needs a token or certificate,
including your own and those of attached disks, Docker, CSI and the web UI.
`)
	keepsAccess := c.Admin && !c.ReadOnly && !c.Login && !c.Invite
	if keepsAccess {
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
	if c.Force || keepsAccess || a.Socket != "" || !isTerminal(os.Stdin) || !isTerminal(a.err) {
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
	if slices.ContainsFunc(reply.Tokens, func(t client.Token) bool { return t.Suspended }) {
		fmt.Fprintln(a.err, "note: the tokens from before the restore of the metadata are suspended: see", fsm.AcceptCommand)
	}
	return a.show(reply.Tokens, func(w io.Writer) error { return printTokens(w, reply.Tokens) })
}

func printTokens(w io.Writer, tokens []client.Token) error {
	return table(w, "HASH\tUSER\tADMIN\tCREATED\tEXPIRES\tREAD-ONLY\tKIND\tDATA\tNAME\tLAST USED\tFOR USERS\tISSUER", len(tokens), func(i int) row {
		t := tokens[i]
		return row{
			fmt.Sprintf("%.16s", t.Hash), t.User, t.Admin, timeText(t.Time), optionalTime(t.Expires), t.ReadOnly, tokenKind(t), t.Data,
			cmp.Or(t.Name, "-"), optionalTime(t.LastUsed), cmp.Or(t.ForUsers, "-"), fmt.Sprintf("%.16s", cmp.Or(t.Issuer, "-")),
		}
	})
}

func tokenKind(t client.Token) string {
	switch {
	case t.Link:
		return "link"
	case t.Session:
		return "session"
	}
	return "token"
}
