package actions

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/internal/access"
	"github.com/localsnap/localsnap/api/internal/apierror"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/vip"
	"github.com/localsnap/localsnap/internal/warning"
)

// createToken registers a token. The request carries only the hash of the secret, so it is safe to
// retry and to log.
func createToken(p *params) operation {
	t := p.token()
	return namingUser(t.User, func(ctx context.Context, m Metadata) (reply, error) {
		shortened := inheritExpiry(ctx, &t.Expires)
		if who := access.CallerOf(ctx); !who.MayAdminister() {
			t.Issuer = sha256.Sum256([]byte(who.Token)) // the command compares the rights of the two tokens
		}

		value, err := apply(ctx, m, fsm.CreateToken{Token: t})
		return &client.Reply{Warnings: warning.Join(shortened, fsm.WarningOf(value))}, err
	})
}

// inheritExpiry keeps a secret that the caller creates from outliving the caller's own token. It returns a warning if
// it has lowered expires, in which 0 means never. A read-only caller needs no such rule, because it creates nothing.
func inheritExpiry(ctx context.Context, expires *uint64) string {
	own := access.CallerOf(ctx).Expires
	if outlives := own != 0 && (*expires == 0 || *expires > own); !outlives {
		return ""
	}

	*expires = own
	return warning.ShortenedExpiry.With(time.UnixMicro(int64(own)).UTC().Format(time.RFC3339))
}

// createLogin registers the secret of a login link, and returns the page that accepts it.
func createLogin(p *params) operation {
	t := p.token()
	return namingUser(t.User, func(ctx context.Context, m Metadata) (reply, error) {
		shortened := inheritExpiry(ctx, &t.Expires)
		if _, err := m.Do(ctx, fsm.CreateLogin{Token: t}); err != nil {
			return nil, err
		}

		page, err := loginPage(ctx, m)
		return &client.LoginReply{Reply: client.Reply{Warnings: shortened}, URL: page}, err
	})
}

// loginPage returns the URL of the login page at the cluster's address or, if there is none, at the leader.
func loginPage(ctx context.Context, m Metadata) (string, error) {
	a, err := readAddress(ctx, m)
	if !a.IP.IsValid() {
		return pageOfLeader(ctx, m, "/login"), err
	}

	host := a.IP.String()
	if len(a.Hosts) > 0 {
		host = a.Hosts[0]
	}
	return fmt.Sprintf("https://%s:%d/login", host, vip.Port), err
}

// pageOfLeader returns the URL of a page of the leader's web UI.
func pageOfLeader(ctx context.Context, m Metadata, path string) string {
	page := url.URL{Scheme: "http", Path: path}
	if access.CallerOf(ctx).TLS {
		page.Scheme = "https"
	}
	page.Host, _, _ = m.Leader()
	return page.String()
}

// redeemLogin exchanges the secret of a login link, which the caller presents as its token, for a token.
func redeemLogin(p *params) operation {
	hash := p.hash()
	return func(ctx context.Context, m Metadata) (reply, error) {
		who := access.CallerOf(ctx)
		c := fsm.RedeemLogin{Login: sha256.Sum256([]byte(who.Token)), Hash: hash, Time: p.now}
		if err := m.Read(ctx, c.Check); err != nil { // strangers must not write to the log
			return nil, err
		}
		return just(c)(ctx, m)
	}
}

// logout revokes the caller's token if a login link has created it. Any other token may be in use elsewhere.
func logout(*params) operation {
	return func(ctx context.Context, m Metadata) (reply, error) {
		who := access.CallerOf(ctx)
		var t fsm.Token
		err := m.Read(ctx, func(s *fsm.State) error {
			t = s.Token(sha256.Sum256([]byte(who.Token)))
			return nil
		})
		if err != nil || !t.Session {
			return &client.Reply{}, err
		}
		return just(fsm.RevokeToken{Hash: t.Hash})(ctx, m)
	}
}

const maxTokenSeconds = 100 * 366 * secondsPerDay

func (p *params) token() fsm.Token {
	t := fsm.Token{Hash: p.hash(), User: p.required("For"), Admin: p.flag("Admin"), ReadOnly: p.flag("Readonly"), Data: p.flag("Data"), Time: p.now}
	if t.Name = p.optional("Name"); t.Name != "" {
		if err := fsm.CheckNewName(t.Name); err != nil {
			p.fail("parameter Name: %v", err)
		}
	}
	if pattern := p.filled("ForUsers"); pattern != "" {
		t.Prefix = p.tenants(pattern)
	}
	if seconds := p.number("Seconds", maxTokenSeconds, 0); seconds > 0 {
		t.Expires = p.now + seconds*second
	}
	return t
}

// revokeToken takes the hash of a token, or the token itself. No error may quote the parameter.
func revokeToken(p *params) operation {
	given, withIssued := p.required("Hash"), p.flag("WithIssued")
	return func(ctx context.Context, m Metadata) (reply, error) {
		c := fsm.RevokeToken{WithIssued: withIssued}
		who := access.CallerOf(ctx)
		var answer client.Reply
		err := m.Read(ctx, func(s *fsm.State) error {
			var known bool
			c.Hash, known = findSecret(s, given, withIssued)
			if !known || !seesToken(who, s.Token(c.Hash)) {
				return apierror.New(client.NotExist, "parameter Hash is neither a token nor the whole hash of one, so nothing was revoked: ListTokens has the hashes of the valid tokens")
			}

			// A manager can give a tenant's token the hash of another manager's revoked token. It would then revoke
			// the tokens of that manager's tenants.
			if withIssued && !who.MayAdminister() {
				return apierror.New(client.InvalidUser, "only an administrator may set WithIssued: omit it to revoke a tenant's token")
			}

			if plainClient, found := s.Address().ClientsByToken()[c.Hash]; found {
				answer.Warnings = vip.StillAdmitted(plainClient)
			}
			return nil
		})
		if err != nil {
			return nil, err
		}

		value, err := apply(ctx, m, c)
		answer.Warnings = cmp.Or(answer.Warnings, fsm.WarningOf(value))
		return &answer, err
	}
}

// findSecret returns the hash of the token or login link whose hash or secret is given. With orIssuer, it also finds
// a revoked token whose issued tokens remain.
func findSecret(s *fsm.State, given string, orIssuer bool) (hash fsm.TokenHash, known bool) {
	knows := func(hash fsm.TokenHash) bool { return s.KnowsSecret(hash) || orIssuer && len(s.IssuedBy(hash)) > 0 }

	given = strings.TrimSpace(given)
	if hash.UnmarshalText([]byte(given)) == nil && knows(hash) {
		return hash, true
	}

	hash = sha256.Sum256([]byte(given))
	return hash, knows(hash)
}

// notesRevokedToken names the token by its hash, also if the request has its secret.
func notesRevokedToken(p *params) describer {
	given, withIssued := usedParameter(p, "Hash"), p.flag("WithIssued")
	return func(s *fsm.State) string {
		hash, _ := findSecret(s, given, withIssued) // if there is none, the request fails
		if withIssued {
			return fmt.Sprintf("token %.16s was revoked, with the tokens that it has issued", hash)
		}
		return fmt.Sprintf("token %.16s was revoked", hash)
	}
}

// listTokens lists the tokens that have not expired, and then the unused login links.
func listTokens(p *params) operation {
	return queryAs(func(who access.Caller, _ Metadata, s *fsm.State) (reply, error) {
		answer := &client.TokensReply{Tokens: []client.Token{}}
		plainClients := s.Address().ClientsByToken()
		for _, t := range s.Tokens() {
			if !t.Expired(p.now) && seesToken(who, t) {
				listed := renderToken(t)
				listed.PlainClient = plainClients[t.Hash]
				answer.Tokens = append(answer.Tokens, listed)
			}
		}
		for _, t := range s.Logins(p.now) {
			if seesToken(who, t) {
				link := renderToken(t)
				link.Link = true
				answer.Tokens = append(answer.Tokens, link)
			}
		}
		return answer, nil
	})
}

// expiringTokens returns the value of client.WatchReply.Tokens. Tokens of browsers, and those that live for less
// than a week, are meant to expire.
func expiringTokens(s *fsm.State, now uint64) (tokens []client.Token) {
	const week, month, most = 7 * secondsPerDay * second, 30 * secondsPerDay * second, 100
	for _, t := range s.Tokens() {
		if !t.Session && t.Expires >= t.Time+week && t.Expires < now+month && now < t.Expires+week {
			tokens = append(tokens, renderToken(t))
		}
	}
	slices.SortFunc(tokens, func(a, b client.Token) int {
		return cmp.Or(cmp.Compare(reportRank(a), reportRank(b)), cmp.Compare(a.Expires, b.Expires))
	})
	return tokens[:min(len(tokens), most)]
}

// reportRank orders the expiring tokens. A manager can issue thousands, which must displace neither its own nor any other.
func reportRank(t client.Token) int {
	switch {
	case t.ForUsers != "":
		return 0
	case t.Issuer == "":
		return 1
	}
	return 2
}

func renderToken(t fsm.Token) client.Token {
	rendered := client.Token{
		Hash: t.Hash.String(), Name: t.Name, User: t.User, Time: t.Time, Expires: t.Expires, LastUsed: t.LastUsed,
		Admin: t.Admin, ReadOnly: t.ReadOnly, Data: t.Data, Session: t.Session, Suspended: t.Suspended, ForUsers: t.Prefix.Pattern(),
	}
	if t.IsIssued() {
		rendered.Issuer = t.Issuer.String()
	}
	return rendered
}

// notesNewToken includes the name, so that the events still explain the hash in a log after the token is revoked.
func notesNewToken(p *params) describer {
	format, parameters := "token %.16s was created for %s", []string{"Hash", "For"}
	if usedParameter(p, "ForUsers") != "" {
		format, parameters = format+" and the users %s", append(parameters, "ForUsers")
	}
	if usedParameter(p, "Name") != "" {
		format, parameters = format+", with the name %s", append(parameters, "Name")
	}
	return notes(format, parameters...)(p)
}

// hash returns the required hash of a token's secret.
func (p *params) hash() (hash fsm.TokenHash) {
	text := p.required("Hash")
	if err := hash.UnmarshalText([]byte(text)); err != nil && text != "" {
		p.fail("parameter Hash: %v", err)
	}
	return hash
}
