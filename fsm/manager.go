package fsm

import (
	"fmt"
	"slices"
	"strings"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/internal/warning"
)

// A manager's token acts for its tenants: the users whose names begin with Token.Prefix. Package access decides which
// requests a manager may make. The state checks the tokens that a manager issues, in the command that stores them, so that
// no token appears after its issuer's revocation.
//
// The revocation of a manager's token leaves its issued tokens valid. Otherwise each rotation would lock the tenants out.

const (
	// managerFormat is the first format with Token.Prefix, Token.Issuer and CreateDir.Owner.
	managerFormat = 17

	// reservedTokens is the part of maxTokens that managers cannot use, so that an administrator can always create a token.
	reservedTokens = 1024
)

// A TenantPrefix is the common start of the names of a manager's tenants. The empty prefix matches no user.
type TenantPrefix string

// ParseTenants returns the prefix of a pattern such as "t-*". The hyphen is required, so that no pattern matches
// root or the users of other services, such as prometheus.
func ParseTenants(pattern string) (TenantPrefix, error) {
	stem, hasSuffix := strings.CutSuffix(pattern, "-*")
	if !hasSuffix || stem == "" || strings.Contains(stem, "*") {
		return "", refuse(InvalidArgument, "%.64q is no pattern of tenants: write the start of their names, a hyphen and a star, as in t-*", pattern)
	}
	return TenantPrefix(stem + "-"), CheckNewUser(stem + "-")
}

// Matches reports whether a user is a tenant.
func (p TenantPrefix) Matches(user string) bool { return p != "" && strings.HasPrefix(user, string(p)) }

// Pattern is the inverse of [ParseTenants]. It returns "" for the empty prefix.
func (p TenantPrefix) Pattern() string {
	if p == "" {
		return ""
	}
	return string(p) + "*"
}

// IsIssued reports whether a manager has created the token.
func (t Token) IsIssued() bool { return t.Issuer != TokenHash{} }

// checkPrefix returns an error if t is a manager's token that would have rights beyond its tenants.
func (t Token) checkPrefix() error {
	switch {
	case t.Prefix == "":
		return nil
	case t.Admin, t.User == Root:
		return refuse(InvalidArgument, "a token for the users %s can belong neither to an administrator nor to %s, because those act for all users", t.Prefix.Pattern(), Root)
	case t.Prefix.Matches(t.User):
		return refuse(InvalidArgument, "%s would be its own tenant, and could lift its own quota: choose a user that does not match %s", t.User, t.Prefix.Pattern())
	}

	_, err := ParseTenants(t.Prefix.Pattern())
	return err
}

// checkIssuer returns an error if a manager issues t, but may not.
func (s *State) checkIssuer(t Token) error {
	if !t.IsIssued() {
		return nil
	}

	issuer := s.Token(t.Issuer)
	valid := issuer.User != "" && !issuer.Suspended && !s.Disabled(issuer.User)
	outlivesIssuer := stricter(t.Expires, issuer.Expires) != t.Expires
	switch {
	case !valid:
		return refuse(NotOwner, "your token is no longer valid, so it cannot issue another")
	case issuer.ReadOnly, !issuer.Prefix.Matches(t.User):
		return refuse(NotOwner, "your token cannot issue a token for %s", t.User)
	case t.Admin, t.Prefix != "":
		return refuse(NotOwner, "only an administrator can create a token that acts for other users")
	case t.Data && !issuer.Data:
		return refuse(NotOwner, "your token may not open data, so it cannot issue one that may: ask an administrator for one from localsnap token create --data")
	case outlivesIssuer:
		return refuse(NotOwner, "a token cannot expire later than the token that issues it")
	}

	// The revocation of t would also revoke a login link with the same hash. The refusal must not name another user.
	if s.KnowsSecret(t.Hash) && !t.sameRights(s.Token(t.Hash)) {
		return refuse(Exists, "the token already exists with other settings: generate a new secret")
	}
	return nil
}

// tokenLimit returns the number of tokens from which the state refuses t.
func (t Token) tokenLimit() int {
	if t.IsIssued() {
		return maxTokens - reservedTokens
	}
	return maxTokens
}

// IssuedBy returns the tokens that the token with a hash has issued, including expired ones. That token may be revoked.
func (s *State) IssuedBy(issuer TokenHash) []Token {
	return slices.DeleteFunc(s.Tokens(), func(t Token) bool { return !t.IsIssued() || t.Issuer != issuer })
}

// warnOfTenants returns the value of the command that creates t. For a manager's token, that names the existing users
// that become its tenants.
func (s *State) warnOfTenants(t Token) any {
	if t.Prefix == "" {
		return nil
	}

	var tenants []string
	for _, u := range s.Users(t.Time) {
		if t.Prefix.Matches(u.Name) {
			tenants = append(tenants, u.Name)
		}
	}
	if len(tenants) == 0 {
		return nil
	}
	return nameWarning(warning.ExistingTenants.With(english.Plural(len(tenants), "existing user", ""), quoteUsers(tenants)))
}

// warnOfIssued returns the value of the command that revokes a token. It names the issued tokens that remain.
func (s *State) warnOfIssued(issuer TokenHash) any {
	var names []string
	for _, t := range s.IssuedBy(issuer) {
		names = append(names, fmt.Sprintf("%.16s of %s", t.Hash, t.User))
	}
	if len(names) == 0 {
		return nil
	}
	return nameWarning(warning.IssuedTokensRemain.With(fmt.Sprint(len(names)), abridge(names), issuer.String()[:16]))
}
