package api

import (
	"context"
	"crypto/sha256"
	"fmt"
	"net/url"
	"slices"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/fsm"
)

// createToken registers a token. The request carries only the hash of the secret, so it is safe to
// retry and to log.
func createToken(p *params) operation {
	t := p.token()
	return namingUser(t, just(fsm.CreateToken{Token: t}))
}

// createLogin registers the secret of a login link, and returns the page that accepts it.
func createLogin(p *params) operation {
	t := p.token()
	return namingUser(t, func(ctx context.Context, m Metadata) (reply, error) {
		page := url.URL{Scheme: "http", Path: "/login"}
		if who, _ := ctx.Value(callerKey{}).(caller); who.tls {
			page.Scheme = "https"
		}
		page.Host, _, _ = m.Leader()
		_, err := m.Do(ctx, fsm.CreateLogin{Token: t})
		return &client.LoginReply{URL: page.String()}, err
	})
}

// redeemLogin exchanges the secret of a login link, which the caller presents as its token, for a token.
func redeemLogin(p *params) operation {
	hash := p.hash()
	return func(ctx context.Context, m Metadata) (reply, error) {
		who, _ := ctx.Value(callerKey{}).(caller)
		c := fsm.RedeemLogin{Login: sha256.Sum256([]byte(who.token)), Hash: hash, Time: p.now}
		if err := m.Read(ctx, c.Check); err != nil { // strangers must not write to the log
			return nil, err
		}
		return just(c)(ctx, m)
	}
}

func (p *params) token() fsm.Token {
	return fsm.Token{Hash: p.hash(), User: p.required("For"), Admin: p.flag("Admin"), Time: p.now}
}

// namingUser is naming for the user of t. A user whose name is no longer allowed can still replace
// an existing token.
func namingUser(t fsm.Token, do operation) operation {
	taken := func(s *fsm.State) error {
		if !slices.ContainsFunc(s.Tokens(), func(held fsm.Token) bool { return held.User == t.User }) {
			return fmt.Errorf("%s has no token", t.User)
		}
		return nil
	}
	return naming(fsm.CheckNewUser(t.User), taken, do)
}

func revokeToken(p *params) operation { return just(fsm.RevokeToken{Hash: p.hash()}) }

func listTokens(*params) operation {
	return query(func(s *fsm.State) (reply, error) {
		answer := &client.TokensReply{Tokens: []client.Token{}}
		for _, t := range s.Tokens() {
			answer.Tokens = append(answer.Tokens, client.Token{Hash: t.Hash.String(), User: t.User, Admin: t.Admin, Time: t.Time})
		}
		return answer, nil
	})
}

// hash returns the required hash of a token's secret.
func (p *params) hash() (hash fsm.TokenHash) {
	text := p.required("Hash")
	if err := hash.UnmarshalText([]byte(text)); err != nil && text != "" {
		p.fail("parameter Hash: %v", err)
	}
	return hash
}
