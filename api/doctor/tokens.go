package doctor

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/quote"
)

// tokenNotice is how long before its expiry a token is reported, if that is at most half of its lifetime.
const tokenNotice = 14 * 24 * time.Hour

// checkTokens reports the tokens that expire soon or have just expired. Their services stop without a new one.
// A manager's token stands for those that it has issued, because those expire with it at the latest.
func checkTokens(e *examination) {
	if e.Watch == nil {
		return
	}

	reported := make(map[string]bool)
	issued := make(map[string][]client.Token) // by the hash of their issuer
	for _, t := range e.Watch.Tokens {
		switch {
		case expiryOf(t).Sub(e.Now) > min(tokenNotice, micros(t.Expires-t.Time)/2):
		case t.Issuer != "":
			issued[t.Issuer] = append(issued[t.Issuer], t)
		default:
			reported[t.Hash] = true
			reportToken(e, t)
		}
	}

	for _, issuer := range slices.Sorted(maps.Keys(issued)) {
		switch tokens := issued[issuer]; {
		case reported[issuer]:
		case len(tokens) == 1:
			reportToken(e, tokens[0])
		default:
			reportIssuedTokens(e, issuer, tokens)
		}
	}
}

func expiryOf(t client.Token) time.Time { return time.UnixMicro(int64(t.Expires)) }

func reportToken(e *examination, t client.Token) {
	hash := fmt.Sprintf("%.16s", t.Hash)
	name := fmt.Sprintf("token %s of user %s", hash, abridge(t.User))
	title, why := name+" expires soon", "The cluster will then reject the programs that use it."
	if !expiryOf(t).After(e.Now) {
		title, why = name+" has expired", "The cluster rejects the programs that use it."
	}

	revoke := run("", fmt.Sprintf("localsnap token revoke %s", quote.Argument(hash)))
	if t.ForUsers != "" {
		why += " The tokens that it has issued expire with it, so its manager must issue new ones."
		revoke = run("", fmt.Sprintf("localsnap token revoke %s --keep-issued", quote.Argument(hash)))
	}
	e.add(Finding{
		Key: key("token", t.Hash), Severity: Warning, Title: title, What: title + ", on " + expiryOf(t).UTC().Format(time.DateOnly), Why: why,
		Actions: steps(run("if it is in use, replace the content of its file with a new one", createLike(t)), revoke),
	})
}

// reportIssuedTokens reports the tokens of one issuer together. That issuer is revoked, or expires later.
func reportIssuedTokens(e *examination, issuer string, tokens []client.Token) {
	first := slices.MinFunc(tokens, func(a, b client.Token) int { return cmp.Compare(a.Expires, b.Expires) })
	title := fmt.Sprintf("tokens that token %.16s has issued expire soon, or have expired", issuer)
	e.add(Finding{
		Key: key("token", issuer), Severity: Warning, Title: title,
		What:    fmt.Sprintf("%s, the first on %s, for user %s", title, expiryOf(first).UTC().Format(time.DateOnly), abridge(first.User)),
		Why:     "The cluster rejects the programs that use an expired token.",
		Actions: steps(hand("let the manager of these users issue new tokens, and revoke the old ones")),
	})
}

// createLike returns the command that creates a token with the rights and the lifetime of t.
func createLike(t client.Token) string {
	const day = 24 * time.Hour
	days := int(micros(t.Expires-t.Time).Round(day) / day)
	command := fmt.Sprintf("localsnap token create %s --expires %dd", quote.Argument(t.User), days)
	if t.Name != "" {
		command += " --name=" + quote.Argument(t.Name)
	}
	if t.ForUsers != "" {
		command += " --for-users=" + quote.Argument(t.ForUsers)
	}
	if t.Data {
		command += " --data"
	}
	if t.Admin {
		command += " --admin"
	}
	if t.ReadOnly {
		command += " --read-only"
	}
	return command
}
