package fsm

import (
	"cmp"
	"slices"
)

// login is a secret that can be exchanged for a token once. It authenticates nothing else.
type login struct {
	Token              // Hash is that of the login's own secret
	Redeemed TokenHash `json:",omitzero"` // the token that it was exchanged for
}

func (login) table() string         { return "logins" }
func (login) entries() []indexEntry { return nil }

const (
	// loginLifetime is how long a login can be redeemed, in microseconds of the wall clock.
	loginLifetime = 3600 * 1_000_000
	// SessionLifetime is how long the token from a login is valid at most.
	SessionLifetime = 30 * 24 * 3600 * 1_000_000
	maxLogins       = 1024
)

func (l login) expired(now uint64) bool { return now >= l.Time+loginLifetime || l.Token.Expired(now) }

// Logins lists the login links that can still be redeemed. The Expires of each is that of the link.
func (s *State) Logins(now uint64) (links []Token) {
	for _, l := range all[login](s) {
		if !l.expired(now) && l.Redeemed == (TokenHash{}) {
			l.Expires = stricter(l.Expires, l.Time+loginLifetime)
			links = append(links, l.Token)
		}
	}
	return links
}

// KnowsSecret reports whether the state has a token or a login link with a hash, even an expired or used one.
func (s *State) KnowsSecret(hash TokenHash) bool {
	_, isLogin := load[login](s, hash[:])
	return isLogin || s.Token(hash).User != ""
}

// revokeLogin removes a login. It also removes its token, because the link may have been used since it was listed.
func (s *State) revokeLogin(hash TokenHash) {
	if l, ok := load[login](s, hash[:]); ok {
		remove(s, l)
		remove(s, Token{Hash: l.Redeemed})
	}
}

// CreateLogin adds a secret that [RedeemLogin] exchanges for a token with the same rights. It makes
// tokens needed, as a token does.
type CreateLogin struct {
	Token Token
}

func (c CreateLogin) apply(s *State) (any, error) {
	if err := cmp.Or(c.Token.check(), s.checkNotDeleted(c.Token.User)); err != nil {
		return nil, err
	}
	if c.Token.Data {
		return nil, refuse(InvalidArgument, "a login link cannot open data, because browsers may not: create a token instead")
	}
	if c.Token.Prefix != "" {
		return nil, refuse(InvalidArgument, "a login link cannot act for other users: create a token instead")
	}
	if held, ok := load[login](s, c.Token.key()); ok {
		if !c.Token.sameRights(held.Token) {
			return nil, refuse(Exists, "the login link already exists for user %s", held.User)
		}
		return nil, nil
	}
	logins := all[login](s)
	expired := slices.DeleteFunc(slices.Clone(logins), func(l login) bool { return !l.expired(c.Token.Time) })
	if len(logins)-len(expired) >= maxLogins {
		return nil, refuse(BadStatus, "there are %d login links: wait until some expire", maxLogins)
	}
	for _, l := range expired {
		remove(s, l)
	}
	s.next(counterToken)
	put(s, login{Token: c.Token})
	return nil, nil
}

// RedeemLogin creates the token Hash in exchange for a login.
type RedeemLogin struct {
	Login TokenHash
	Hash  TokenHash
	Time  uint64
}

// Check returns an error if the login is not valid for c.
func (c RedeemLogin) Check(s *State) error {
	l, ok := load[login](s, c.Login[:])
	if !ok || l.expired(c.Time) || l.Redeemed != (TokenHash{}) && l.Redeemed != c.Hash {
		return refuse(NotOwner, "the login link has expired or was already used: create another with localsnap token create --login")
	}
	if s.Disabled(l.User) {
		return refuse(NotOwner, "user %s is disabled: ask an administrator", l.User)
	}
	if c.Hash == (TokenHash{}) || c.Hash == c.Login {
		return refuse(InvalidArgument, "the token needs a secret of its own")
	}
	return nil
}

func (c RedeemLogin) apply(s *State) (any, error) {
	if err := c.Check(s); err != nil {
		return nil, err
	}
	l, _ := load[login](s, c.Login[:])
	if l.Redeemed == c.Hash { // a retry, which must not bring back a revoked token
		return nil, nil
	}
	t := l.Token
	t.Hash, t.Time = c.Hash, c.Time
	if s.Format() >= 8 {
		t.Expires, t.Session = stricter(t.Expires, c.Time+SessionLifetime), true
	}
	if _, err := (CreateToken{t}).apply(s); err != nil {
		return nil, err
	}
	l.Redeemed = c.Hash
	put(s, l)
	return nil, nil
}
