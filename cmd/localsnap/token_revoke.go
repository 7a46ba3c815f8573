package main

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/vip"
)

type tokenRevoke struct {
	Hash string `arg:"" help:"Hash of the token, a unique prefix of that, or the token itself."`

	WithIssued bool `xor:"issued" help:"Also revoke the tokens that this token has issued for its tenants, even if it is already revoked. Use it after a theft."`
	KeepIssued bool `xor:"issued" help:"Leave those tokens valid, as in a rotation. Without either flag, the command revokes only this token, names them, and exits with 1."`
}

func (c *tokenRevoke) Validate() error {
	if c.Hash == "" { // probably an unset shell variable; it would match every hash
		return errors.New("the token hash is empty (localsnap token list shows the hashes)")
	}
	return nil
}

func (c *tokenRevoke) Run(ctx context.Context, a *access) error {
	before, err := get(ctx, a, a.api.ListTokens, client.ListTokensRequest{})
	if err != nil {
		return err
	}
	token, err := c.find(ctx, a, before.Tokens)
	if err != nil {
		return err
	}

	a.api.Warn = nil // the command reports the same below, in full
	wasRevoked := token.User == ""
	if !wasRevoked || c.WithIssued {
		if err := tell(ctx, a, a.api.RevokeToken, client.RevokeTokenRequest{Hash: token.Hash, WithIssued: c.WithIssued}); err != nil {
			return err
		}
	}

	revoked := []client.Token{token}
	remaining := a.tokensAfter(ctx, revoked, before.Tokens)
	if err := a.nameYoungerTokens(revoked, remaining); err != nil {
		return err
	}
	if token.PlainClient != "" {
		return errors.New(vip.StillAdmitted(plain(token.PlainClient)))
	}

	switch {
	case c.WithIssued:
		return a.say(token, "revoked token %s, and %s that it has issued", token.Hash[:16], english.Plural(len(issuedBy(revoked, before.Tokens)), "token", ""))
	case wasRevoked:
		err = a.say(token, "token %s was already revoked", token.Hash[:16])
	default:
		err = a.say(token, "revoked a %s of %s", tokenKind(token), token.User)
	}
	if err != nil || c.KeepIssued {
		return err
	}
	return a.reportIssued(issuedBy(revoked, remaining), fmt.Sprintf("localsnap token revoke %.16s --with-issued", argument(token.Hash)))
}

// find returns the token that the argument names, given the valid ones. Of a revoked issuer, it knows only the hash.
func (c *tokenRevoke) find(ctx context.Context, a *access, valid []client.Token) (client.Token, error) {
	known := slices.Clone(valid)
	watch, watchErr := get(ctx, a, a.api.GetWatch, client.WatchRequest{}) // on failure, only valid tokens are found
	for _, t := range watch.Tokens {
		listed := slices.ContainsFunc(valid, func(v client.Token) bool { return v.Hash == t.Hash })
		if !listed { // it has expired, and doctor reports it until it is revoked
			known = append(known, t)
		}
	}

	// Only an administrator gets that reply. To a manager, its own token would seem revoked.
	if seesAllTokens := watchErr == nil; seesAllTokens || c.WithIssued {
		known = append(known, revokedIssuers(known)...)
	}

	hashOfSecret := fmt.Sprintf("%x", sha256.Sum256([]byte(c.Hash)))
	var found []client.Token
	var ofUser []string // the commands for a user whose name was given instead of a hash
	for _, t := range known {
		if t.User == c.Hash {
			ofUser = append(ofUser, fmt.Sprintf("\n  localsnap token revoke %.16s", argument(t.Hash)))
		}
		if strings.HasPrefix(t.Hash, c.Hash) || t.Hash == hashOfSecret {
			found = append(found, t)
		}
	}

	switch {
	case len(ofUser) > 0: // a name such as "ada" can also begin the hash of another user's token
		return client.Token{}, fmt.Errorf("%s is a user, and this command takes a hash. To revoke that user's tokens:%s", word(c.Hash), strings.Join(ofUser, ""))
	case len(found) != 1:
		return client.Token{}, fmt.Errorf("hash prefix %.16q matches %d tokens; see localsnap token list", c.Hash, len(found))
	}
	return found[0], nil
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
