package fsm

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"slices"
)

// Token authenticates the holder of a secret as a user. The state stores only a hash of the secret.
type Token struct {
	Hash  TokenHash
	User  string
	Admin bool   `json:",omitempty"` // may act for any user and administer the cluster
	Time  uint64 // creation time in microseconds since the epoch

	// Since format 8.
	Expires  uint64 `json:",omitempty"` // in microseconds since the epoch, by the wall clock; 0 for never
	ReadOnly bool   `json:",omitempty"` // may neither change anything nor read a secret
	Session  bool   `json:",omitempty"` // a login link has created it, so a logout revokes it

	// Since format 12.
	Data bool `json:",omitempty"` // may open the content of volumes

	// Since format 13.
	Name     string `json:",omitempty"` // tells people what the token is for; need not be unique
	LastUsed uint64 `json:",omitempty"` // the start of the hour of its last use, like Time; 0 if none is recorded

	// Since format 16.
	Suspended bool `json:",omitempty"` // see suspension.go

	// Since format 17; see manager.go.
	Prefix TenantPrefix `json:",omitempty"` // set if it is a manager's token
	Issuer TokenHash    `json:",omitzero"`  // the manager's token that has created it
}

// Expired reports whether the token is no longer valid at a time of the wall clock.
func (t Token) Expired(now uint64) bool { return t.Expires != 0 && now >= t.Expires }

// format returns the oldest format whose servers know all of the token's rights and restrictions.
func (t Token) format() uint64 {
	switch {
	case t.Prefix != "", t.IsIssued():
		return managerFormat
	case t.Suspended:
		return 16
	case t.Name != "", t.LastUsed != 0:
		return 13
	case t.Data:
		return 12
	case t.Expires != 0, t.ReadOnly, t.Session:
		return 8
	}
	return oldestFormat
}

// sameRights reports whether t may be a retry of the command that created other. A retry has a later expiry.
func (t Token) sameRights(other Token) bool {
	sameHolder := t.User == other.User && t.Admin == other.Admin && t.Name == other.Name
	sameAccess := t.ReadOnly == other.ReadOnly && t.Data == other.Data
	sameManagement := t.Prefix == other.Prefix && t.Issuer == other.Issuer
	return sameHolder && sameAccess && sameManagement && (t.Expires == 0) == (other.Expires == 0)
}

// check returns an error if the token's user, name or prefix is invalid.
func (t Token) check() error {
	if err := checkUser(t.User); err != nil {
		return err
	}
	if err := checkGiven(t.Name, checkName); err != nil {
		return refuse(InvalidArgument, "token name %.80q: %v", t.Name, err)
	}
	return t.checkPrefix()
}

// TokenHash is the SHA-256 of a token's secret. Secrets have 256 random bits, so a slow hash would
// add no protection.
type TokenHash [sha256.Size]byte

func (h TokenHash) String() string { return hex.EncodeToString(h[:]) }

// MarshalText writes the hash in hexadecimal.
func (h TokenHash) MarshalText() ([]byte, error) { return []byte(h.String()), nil }

// UnmarshalText is the inverse of MarshalText.
func (h *TokenHash) UnmarshalText(text []byte) error {
	if n, err := hex.Decode(h[:], text[:min(len(text), 2*len(h))]); err != nil || n != len(h) || len(text) != 2*len(h) {
		return fmt.Errorf("%.80q is not a hexadecimal SHA-256", text)
	}
	return nil
}

func (t Token) table() string { return "tokens" }

func (t Token) key() []byte { return t.Hash[:] }

func (t Token) entries() []indexEntry {
	return []indexEntry{{byHash, "", string(t.Hash[:]), ""}, {byHolder, "", text(t.User) + string(t.Hash[:]), ""}}
}

// maxTokens is the maximum number of tokens in a cluster.
const maxTokens = 4096

// CreateToken adds a token. See [State.TokensNeeded]. Its value is for [WarningOf].
type CreateToken struct {
	Token Token
}

// RevokeToken removes a token or, since format 8, a login link. Its value is for [WarningOf].
type RevokeToken struct {
	Hash TokenHash

	WithIssued bool `json:",omitempty" since:"17,drop"` // also remove the tokens that it has issued
}

// Tokens lists all tokens.
func (s *State) Tokens() []Token { return all[Token](s) }

// TokensOf lists the tokens of one user.
func (s *State) TokensOf(user string) (tokens []Token) {
	if !s.hasIndex(byHolder) {
		return slices.DeleteFunc(s.Tokens(), func(t Token) bool { return t.User != user })
	}

	s.scan(byHolder, text(user), "", func(hash, _ []byte) bool {
		if len(hash) == sha256.Size { // otherwise user has a zero byte, and is no valid name
			tokens = append(tokens, indexed[Token](s, hash))
		}
		return true
	})
	return tokens
}

// TokensNeeded reports whether users must authenticate. This becomes true with the first token and
// stays true. Otherwise, revoking the only token after a theft would disable authentication.
func (s *State) TokensNeeded() bool { return s.last(counterToken) > 0 }

// Token returns the token with the given hash, or the zero Token if there is none.
func (s *State) Token(hash TokenHash) Token {
	t, _ := load[Token](s, hash[:])
	return t
}

func (c CreateToken) apply(s *State) (any, error) {
	if err := cmp.Or(c.Token.check(), s.checkIssuer(c.Token), s.checkNotDeleted(c.Token.User)); err != nil {
		return nil, err
	}
	if held := s.Token(c.Token.Hash); held.User != "" {
		if !c.Token.sameRights(held) {
			return nil, refuse(Exists, "the token already exists for user %s", held.User)
		}
		if held.Suspended { // an administrator has registered it again since the restore
			put(s, c.Token)
		}
		return nil, nil
	}
	if err := s.makeRoomFor(c.Token); err != nil {
		return nil, err
	}
	s.next(counterToken)
	put(s, c.Token)
	return s.warnOfTenants(c.Token), nil
}

// makeRoomFor drops the expired tokens if t would exceed its limit, or returns an error if that is not enough. Until
// space is needed they stay, so that their holders learn why they are rejected.
func (s *State) makeRoomFor(t Token) error {
	count := s.count(byHash, "")
	if count < t.tokenLimit() {
		return nil
	}

	expired := slices.DeleteFunc(s.Tokens(), func(held Token) bool { return !held.Expired(t.Time) })
	if count-len(expired) >= t.tokenLimit() {
		return refuse(BadStatus, "there are %d tokens: revoke some", t.tokenLimit())
	}
	for _, held := range expired {
		remove(s, held)
	}
	return nil
}

func (c RevokeToken) apply(s *State) (any, error) {
	wasManager := s.Token(c.Hash).Prefix != ""
	remove(s, Token{Hash: c.Hash})
	if s.Format() >= 8 {
		s.revokeLogin(c.Hash)
	}

	if c.WithIssued {
		for _, t := range s.IssuedBy(c.Hash) {
			remove(s, t)
		}
	}
	if wasManager {
		return s.warnOfIssued(c.Hash), nil
	}
	return nil, nil
}

// useResolution is the precision of Token.LastUsed, in microseconds. It limits each token to one log entry per hour.
const useResolution = 3600 * 1_000_000

// HourOf returns the value of Token.LastUsed for a use at a time of the wall clock.
func HourOf(now uint64) uint64 { return now - now%useResolution }

// RecordTokenUse sets the LastUsed of some tokens. It skips those that have been revoked meanwhile.
//
// It also replaces a later hour, because a leader with a wrong clock would otherwise hide all further uses.
type RecordTokenUse struct {
	Hashes []TokenHash
	Time   uint64
}

func (c RecordTokenUse) apply(s *State) (any, error) {
	for _, hash := range c.Hashes {
		if t, exists := load[Token](s, hash[:]); exists {
			t.LastUsed = HourOf(c.Time)
			put(s, t)
		}
	}
	return nil, nil
}
