package api

import (
	"fmt"
	"slices"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/fsm"
)

// createToken registers a token. The request carries only the hash of the secret, so it is safe to
// retry and to log.
func createToken(p *params) operation {
	t := fsm.Token{Hash: p.hash(), User: p.required("For"), Admin: p.flag("Admin"), Time: p.now}
	// A user whose name is no longer allowed can still replace an existing token.
	taken := func(s *fsm.State) error {
		if !slices.ContainsFunc(s.Tokens(), func(held fsm.Token) bool { return held.User == t.User }) {
			return fmt.Errorf("%s has no token", t.User)
		}
		return nil
	}
	return naming(fsm.CheckNewUser(t.User), taken, just(fsm.CreateToken{Token: t}))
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
