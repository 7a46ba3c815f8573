package doctor

import (
	"fmt"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/quote"
)

// tokenNotice is how long before its expiry a token is reported, if that is at most half of its lifetime.
const tokenNotice = 14 * 24 * time.Hour

// checkTokens reports the tokens that expire soon or have just expired. Their services stop without a new one.
func checkTokens(e *examination) {
	if e.Watch == nil {
		return
	}
	for _, t := range e.Watch.Tokens {
		end := time.UnixMicro(int64(t.Expires))
		if end.Sub(e.Now) > min(tokenNotice, micros(t.Expires-t.Time)/2) {
			continue
		}
		hash := fmt.Sprintf("%.16s", t.Hash)
		name := fmt.Sprintf("token %s of user %s", hash, abridge(t.User))
		title := name + " expires soon"
		why := "The cluster will then reject the programs that use it."
		if !end.After(e.Now) {
			title = name + " has expired"
			why = "The cluster rejects the programs that use it."
		}
		e.add(Finding{
			Key: key("token", t.Hash), Severity: Warning, Title: title, What: title + ", on " + end.UTC().Format(time.DateOnly), Why: why,
			Actions: steps(run("if it is in use, replace the content of its file with a new one", createLike(t)), run("", fmt.Sprintf("localsnap token revoke %s", quote.Argument(hash)))),
		})
	}
}

// createLike returns the command that creates a token with the rights and the lifetime of t.
func createLike(t client.Token) string {
	const day = 24 * time.Hour
	days := int(micros(t.Expires-t.Time).Round(day) / day)
	command := fmt.Sprintf("localsnap token create %s --expires %dd", quote.Argument(t.User), days)
	if t.Name != "" {
		command += " --name=" + quote.Argument(t.Name)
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
