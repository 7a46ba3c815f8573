package fsm

import (
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/localsnap/localsnap/integration/testkit/tier"
)

func TestManagersLeaveTokensForAdministrators(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	f, manager := open(t), Token{Hash: TokenHash{0, 0, 1}, User: "cloud", Prefix: "t-"}
	do(t, f, Upgrade{Format: Format}, CreateToken{manager})
	issued := func(n int) Command {
		return CreateToken{Token{Hash: TokenHash{byte(n), byte(n >> 8)}, User: "t-a", Issuer: manager.Hash}}
	}
	for n := 1; n < maxTokens-reservedTokens; n++ {
		do(t, f, issued(n))
	}

	if _, err := apply(t, f, issued(maxTokens)); kind(t, err) != BadStatus {
		t.Errorf("a manager has used a reserved token: %v", err)
	}
	do(t, f, CreateToken{Token{Hash: TokenHash{0, 0, 2}, User: "ops", Admin: true}})

	if _, err := admit(CreateToken{manager}, managerFormat-1); err == nil {
		t.Error("an older server would stop at the prefix")
	}
}

func TestTokens(t *testing.T) {
	t.Parallel()
	f := open(t)
	tokens := func() []Token {
		return ask(t, f, func(s *State) ([]Token, error) { return s.Tokens(), nil })
	}
	needed := func() bool {
		return ask(t, f, func(s *State) (bool, error) { return s.TokensNeeded(), nil })
	}
	ann := Token{Hash: TokenHash{1}, User: "ann", Time: 7}
	refused(t, f, CreateToken{Token{Hash: TokenHash{1}, User: "a\x00"}}, InvalidArgument)
	do(t, f, RevokeToken{Hash: ann.Hash})
	if needed() {
		t.Error("tokens are needed before there is one")
	}
	do(t, f, CreateToken{ann})
	do(t, f, CreateToken{Token{Hash: ann.Hash, User: "ann", Time: 8}}) // the same, repeated
	refused(t, f, CreateToken{Token{Hash: ann.Hash, User: "ann", Admin: true}}, Exists)
	refused(t, f, CreateToken{Token{Hash: ann.Hash, User: "bob"}}, Exists)
	if diff := cmp.Diff([]Token{ann}, tokens()); diff != "" {
		t.Error(diff)
	}
	var more, revoked []LogEntry
	for i := range maxTokens {
		hash := TokenHash{2, byte(i >> 8), byte(i)}
		more = append(more, LogEntry{Index: f.Applied() + 1 + uint64(i), Data: Encode(CreateToken{Token{Hash: hash, User: "bob"}}, Format)})
		revoked = append(revoked, LogEntry{Index: f.Applied() + 2 + maxTokens + uint64(i), Data: Encode(RevokeToken{Hash: hash}, Format)})
	}
	f.Apply(more)
	refused(t, f, CreateToken{Token{Hash: TokenHash{3}, User: "bob"}}, BadStatus)
	f.Apply(revoked)
	do(t, f, RevokeToken{Hash: ann.Hash})
	if len(tokens()) != 0 || !needed() {
		t.Errorf("all tokens were revoked: %d left; needed: %t", len(tokens()), needed())
	}
}
