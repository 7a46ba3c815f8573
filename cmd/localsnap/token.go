package main

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"net/url"
	"os"
	"slices"
	"strings"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/login"
	"github.com/localsnap/localsnap/cmd/internal/setup"
	"github.com/localsnap/localsnap/cmd/role"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/vip"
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
	if who, err := get(ctx, a, a.api.GetCaller, client.CallerRequest{}); err == nil && who.Expires != 0 { // an error recurs below
		fmt.Fprintln(a.err, "note: the new token expires with your own at the latest, at", timeText(who.Expires))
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

type tokenRevoke struct {
	Hash string `arg:"" help:"Hash of the token, a unique prefix of that, or the token itself."`

	WithIssued bool `help:"Also revoke the tokens that this token has issued for its tenants, even if it is already revoked. Use it after a theft."`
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
	watch, _ := get(ctx, a, a.api.GetWatch, client.WatchRequest{}) // on failure, only valid tokens are found
	for _, t := range watch.Tokens {
		listed := slices.ContainsFunc(reply.Tokens, func(valid client.Token) bool { return valid.Hash == t.Hash })
		if !listed { // it has expired, and doctor reports it until it is revoked
			reply.Tokens = append(reply.Tokens, t)
		}
	}
	if c.WithIssued {
		reply.Tokens = append(reply.Tokens, revokedIssuers(reply.Tokens)...)
	}
	hashOfSecret := fmt.Sprintf("%x", sha256.Sum256([]byte(c.Hash)))
	var found []client.Token
	var ofUser []string // the commands for a user whose name was given instead of a hash
	for _, t := range reply.Tokens {
		if t.User == c.Hash {
			ofUser = append(ofUser, fmt.Sprintf("\n  localsnap token revoke %.16s", argument(t.Hash)))
		}
		if strings.HasPrefix(t.Hash, c.Hash) || t.Hash == hashOfSecret {
			found = append(found, t)
		}
	}
	if len(ofUser) > 0 { // a name such as "ada" can also begin the hash of another user's token
		return fmt.Errorf("%s is a user, and this command takes a hash. To revoke that user's tokens:%s", word(c.Hash), strings.Join(ofUser, ""))
	}
	if len(found) != 1 {
		return fmt.Errorf("hash prefix %.16q matches %d tokens; see localsnap token list", c.Hash, len(found))
	}

	a.api.Warn = nil // the command reports the same below, in full
	if err := tell(ctx, a, a.api.RevokeToken, client.RevokeTokenRequest{Hash: found[0].Hash, WithIssued: c.WithIssued}); err != nil {
		return err
	}
	if plainClient := found[0].PlainClient; plainClient != "" {
		return errors.New(vip.StillAdmitted(plain(plainClient)))
	}

	issued := slices.DeleteFunc(reply.Tokens, func(t client.Token) bool { return t.Issuer != found[0].Hash })
	if c.WithIssued {
		return a.say(found[0], "revoked token %s, and %s that it has issued", found[0].Hash[:16], english.Plural(len(issued), "token", ""))
	}
	if len(issued) > 0 {
		fmt.Fprintf(a.err, "warning: the following tokens that it has issued remain valid; after a theft, run localsnap token revoke %.16s --with-issued\n", argument(found[0].Hash))
		if err := printTokens(a.err, issued); err != nil {
			return err
		}
	}
	return a.say(found[0], "revoked a %s of %s", tokenKind(found[0]), found[0].User)
}

// revokedIssuers returns a token with only a hash for each issuer that is missing among tokens.
func revokedIssuers(tokens []client.Token) (issuers []client.Token) {
	known := make(map[string]bool)
	for _, t := range tokens {
		known[t.Hash] = true
	}

	for _, t := range tokens {
		if t.Issuer != "" && !known[t.Issuer] {
			issuers = append(issuers, client.Token{Hash: t.Issuer})
			known[t.Issuer] = true
		}
	}
	return issuers
}
