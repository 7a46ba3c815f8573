package fsm

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
)

// Token authenticates the holder of a secret as a user. The state stores only a hash of the secret.
type Token struct {
	Hash  TokenHash
	User  string
	Admin bool   `json:",omitempty"` // may act for any user and administer the cluster
	Time  uint64 // creation time in microseconds since the epoch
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

func (t Token) entries() []indexEntry { return []indexEntry{{byHash, "", string(t.Hash[:]), ""}} }

// maxTokens is the maximum number of tokens in a cluster.
const maxTokens = 4096

// CreateToken adds a token. See [State.TokensNeeded].
type CreateToken struct {
	Token Token
}

// RevokeToken removes a token.
type RevokeToken struct {
	Hash TokenHash
}

// Tokens lists all tokens.
func (s *State) Tokens() []Token { return all[Token](s) }

// TokensNeeded reports whether users must authenticate. This becomes true with the first token and
// stays true. Otherwise, revoking the only token after a theft would disable authentication.
func (s *State) TokensNeeded() bool { return s.last(counterToken) > 0 }

// Token returns the token with the given hash, or the zero Token if there is none.
func (s *State) Token(hash TokenHash) Token {
	t, _ := load[Token](s, hash[:])
	return t
}

func (c CreateToken) apply(s *State) (any, error) {
	if err := checkUser(c.Token.User); err != nil {
		return nil, err
	}
	if held := s.Token(c.Token.Hash); held.User != "" {
		if held.User != c.Token.User || held.Admin != c.Token.Admin {
			return nil, refuse(Exists, "the token already exists for user %s", held.User)
		}
		return nil, nil
	}
	if s.count(byHash, "") >= maxTokens {
		return nil, refuse(BadStatus, "there are %d tokens: revoke some", maxTokens)
	}
	s.next(counterToken)
	put(s, c.Token)
	return nil, nil
}

func (c RevokeToken) apply(s *State) (any, error) {
	remove(s, Token{Hash: c.Hash})
	return nil, nil
}
