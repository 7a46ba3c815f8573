package main

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/api/client"
)

// A thief can use a stolen token to create others, which outlive it. token revoke and user disable therefore end the
// access first, and then report those tokens. The cluster records the issuer only of a token that a manager has issued.
// For an administrator's token, each younger token is a suspect.

// tokensAfter returns the valid tokens other than ended. It lists them again, because a thief may have created one since
// the list before. If that fails, as it does for a caller who has revoked its own token, it uses before.
func (a *access) tokensAfter(ctx context.Context, ended, before []client.Token) []client.Token {
	tokens := before
	if mayCreate := slices.ContainsFunc(ended, createsTokens); mayCreate {
		now, err := get(ctx, a, a.api.ListTokens, client.ListTokensRequest{})
		if err == nil {
			tokens = now.Tokens
		} else {
			a.warn("cannot list the tokens again, so this command does not know those of the last moment: " + errorText(err))
		}
	}

	return slices.DeleteFunc(slices.Clone(tokens), func(t client.Token) bool {
		return slices.ContainsFunc(ended, func(e client.Token) bool { return e.Hash == t.Hash })
	})
}

func createsTokens(t client.Token) bool { return !t.ReadOnly && (t.Admin || t.ForUsers != "") }

// issuedBy returns those tokens that one of issuers has issued.
func issuedBy(issuers, tokens []client.Token) []client.Token {
	return slices.DeleteFunc(slices.Clone(tokens), func(t client.Token) bool {
		return !slices.ContainsFunc(issuers, func(issuer client.Token) bool { return issuer.Hash == t.Issuer })
	})
}

// reportIssued names the issued tokens that remain valid. If there are any, it returns an error with the command that revokes them.
func (a *access) reportIssued(issued []client.Token, command string) error {
	if len(issued) == 0 {
		return nil
	}

	if err := printTokens(a.err, issued); err != nil {
		return err
	}
	return fmt.Errorf("the access has ended, but %s that it has issued %s valid: after a theft, run %s; to keep them, use --keep-issued",
		english.Plural(len(issued), "token", ""), english.PluralWord(len(issued), "remains", "remain"), command)
}

// nameYoungerTokens names those remaining tokens that an administrator's token among ended may have created.
func (a *access) nameYoungerTokens(ended, remaining []client.Token) error {
	younger := slices.DeleteFunc(slices.Clone(remaining), func(t client.Token) bool {
		return !slices.ContainsFunc(ended, func(e client.Token) bool { return e.Admin && createsTokens(e) && e.Time <= t.Time })
	})
	if len(younger) == 0 {
		return nil
	}

	a.warn("an administrator's token can create others, and these younger ones remain valid; after a theft, revoke each that you do not know")
	return printTokens(a.err, younger)
}

// nameRevokedIssuers names the revoked tokens that a disabled user may have had as a manager, if tokens that they have
// issued remain among all. The cluster has forgotten their users. So an issuer is a suspect if it has served a tenant of
// one of the user's own tokens, or if the caller says that the user was a manager, and none of those tokens shows its tenants.
func (a *access) nameRevokedIssuers(own, all []client.Token, wasManager bool) {
	managing := slices.DeleteFunc(slices.Clone(own), func(t client.Token) bool { return t.ForUsers == "" })
	mayBeTenant := func(t client.Token) bool {
		if len(managing) == 0 {
			return wasManager
		}
		return slices.ContainsFunc(managing, func(m client.Token) bool { return strings.HasPrefix(t.User, strings.TrimSuffix(m.ForUsers, "*")) })
	}

	for _, issuer := range revokedIssuers(all) {
		if issued := issuedBy([]client.Token{issuer}, all); slices.ContainsFunc(issued, mayBeTenant) {
			a.warn(fmt.Sprintf("a revoked token, which may have been this user's, has left %s valid, such as one of %s: after a theft, run localsnap token revoke %.16s --with-issued",
				english.Plural(len(issued), "token", ""), word(issued[0].User), argument(issuer.Hash)))
		}
	}
}
