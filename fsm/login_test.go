package fsm

import "testing"

func TestLoginWorksOnce(t *testing.T) {
	t.Parallel()
	f := open(t)
	token := func(hash TokenHash) Token {
		return ask(t, f, func(s *State) (Token, error) { return s.Token(hash), nil })
	}
	link, first, second := TokenHash{1}, TokenHash{2}, TokenHash{3}
	create := CreateLogin{Token{Hash: link, User: "ann", Admin: true, Time: 5}}
	do(t, f, Upgrade{Format: Format}, create)
	if got := token(link); got.User != "" {
		t.Errorf("the link's secret is a token: %+v", got)
	}
	refused(t, f, CreateLogin{Token{Hash: link, User: "bob"}}, Exists)
	refused(t, f, RedeemLogin{Login: link, Hash: first, Time: 5 + loginLifetime}, NotOwner)
	refused(t, f, RedeemLogin{Login: link, Hash: link, Time: 6}, InvalidArgument)
	refused(t, f, RedeemLogin{Login: link, Time: 6}, InvalidArgument)

	redeem := RedeemLogin{Login: link, Hash: first, Time: 6}
	do(t, f, redeem, redeem, create)
	if got := token(first); got != (Token{Hash: first, User: "ann", Admin: true, Time: 6, Expires: 6 + SessionLifetime, Session: true}) {
		t.Errorf("the token is %+v", got)
	}
	refused(t, f, RedeemLogin{Login: link, Hash: second, Time: 7}, NotOwner)
	do(t, f, RevokeToken{Hash: first}, redeem)
	if got := token(first); got.User != "" {
		t.Errorf("a retry restored the revoked token %+v", got)
	}

	do(t, f, CreateLogin{Token{Hash: second, User: "bob", Time: 5 + loginLifetime}})
	if left := ask(t, f, func(s *State) ([]login, error) { return all[login](s), nil }); len(left) != 1 {
		t.Errorf("the expired login was not dropped: %+v", left)
	}
}

// Older servers would store a restricted token without its restriction.
func TestRestrictedTokensWaitForTheUpgrade(t *testing.T) {
	t.Parallel()
	for _, c := range []Command{CreateToken{Token{Expires: 1}}, CreateToken{Token{ReadOnly: true}}, CreateLogin{Token{Expires: 1}}, CreateLogin{Token{ReadOnly: true}}} {
		if _, err := admit(c, 7); err == nil {
			t.Errorf("format 7 admits %+v", c)
		}
	}
}
