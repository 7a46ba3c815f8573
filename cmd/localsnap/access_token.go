package main

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"unicode"

	"github.com/alecthomas/kong"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/wire/identity"
)

// A command gets its token from a file, from LOCALSNAP_TOKEN, or from the copies of an attached disk.

const (
	tokenVariable     = "LOCALSNAP_TOKEN"
	tokenFileVariable = "LOCALSNAP_TOKEN_FILE"
)

// takeTokenVariable returns the value of LOCALSNAP_TOKEN. Its first call removes the variable from the environment, so
// that no child process inherits it.
var takeTokenVariable = sync.OnceValue(func() string {
	defer os.Unsetenv(tokenVariable)
	return os.Getenv(tokenVariable)
})

// tokenVariableIsSet tells an empty LOCALSNAP_TOKEN from a missing one.
var _, tokenVariableIsSet = os.LookupEnv(tokenVariable)

// checkTokenVariable refuses a token that HTTP cannot carry. Each attempt would fail until the timeout.
func (c credentials) checkTokenVariable() error {
	if strings.ContainsAny(strings.TrimSpace(c.variableToken), "\r\n") {
		return fmt.Errorf("%s has several lines: store the token without a line break", tokenVariable)
	}
	return nil
}

// withTokenHint adds the likely cause to an error that an odd value of LOCALSNAP_TOKEN explains.
func withTokenHint(err error) error {
	if !tokenVariableIsSet || os.Getenv(tokenFileVariable) != "" {
		return err
	}

	refused := client.Refused(err, client.InvalidUser) && !namesWrongOwner(err) || errors.Is(err, errNeedsToken)
	token := strings.TrimSpace(takeTokenVariable())
	switch {
	case token == "" && (refused || errors.Is(err, errUnreachable)):
		return fmt.Errorf("%w; %s is set but empty, as it is when a CI system withholds a secret", err, tokenVariable)
	case refused && strings.ContainsFunc(token, surroundsText):
		return fmt.Errorf("%w; %s has quotes, brackets or spaces: store only the token itself", err, tokenVariable)
	}
	return err
}

// surroundsText reports whether r is a quote, a bracket, a space or an invisible mark, such as those that an editor or a
// chat adds to a pasted token.
func surroundsText(r rune) bool {
	return strings.ContainsRune("`<>", r) || unicode.In(r, unicode.Quotation_Mark, unicode.Ps, unicode.Pe, unicode.White_Space, unicode.Cf)
}

// warnOfEmptyTokenFile explains why the cluster will ask for authentication. An empty file is no error, because
// run --try-save must work without a token.
func (a *access) warnOfEmptyTokenFile() {
	if a.TokenFile != "" && a.api != nil && a.api.Token == "" {
		a.warn("the token file " + a.TokenFile + " is empty")
	}
}

// namesFlag reports whether the command line has a flag. A default or a variable does not count.
func namesFlag(k *kong.Context, name string) bool {
	return slices.ContainsFunc(k.Path, func(p *kong.Path) bool { return p.Flag != nil && p.Flag.Name == name })
}

// useTokenVariable selects the token in LOCALSNAP_TOKEN, unless the command line has --token-file.
func (c *credentials) useTokenVariable(k *kong.Context) error {
	value := takeTokenVariable()
	if value == "" || namesFlag(k, "token-file") {
		return nil
	}
	if c.TokenFile != "" {
		return fmt.Errorf("both %s and %s are set: unset one of them", tokenVariable, tokenFileVariable)
	}

	c.variableToken = value
	return nil
}

func (c credentials) hasToken() bool {
	return c.TokenFile != "" || c.variableToken != "" || c.diskLogin != nil
}

// tokenSource names the origin of the token in messages.
func (c credentials) tokenSource() string {
	if c.variableToken != "" {
		return tokenVariable
	}
	return "--token-file"
}

var errTokenAsName = fmt.Errorf("cannot open the file, whose name looks like a token: give the path of a file, or put the token into %s", tokenVariable)

func (c credentials) readToken() (string, error) {
	switch {
	case c.diskLogin != nil:
		return c.diskLogin.Token(nil)
	case c.variableToken != "":
		return strings.TrimSpace(c.variableToken), nil
	}

	token, err := identity.ReadSecret(c.TokenFile)
	if errors.As(err, new(*fs.PathError)) && looksLikeToken.MatchString(c.TokenFile) {
		return "", errTokenAsName
	}
	return strings.TrimSpace(string(token)), err
}

// looksLikeToken matches a text with a token from localsnap token create, and a long word, which may be a token that a
// program has chosen.
var looksLikeToken = regexp.MustCompile(`[[:xdigit:]]{32,}|^\s*[\w+=-][\w+/=-]{19,}\s*$`)

// misplacedTokens returns the tokens that stand where the path of a token's file belongs. The parser's errors quote them.
func misplacedTokens(args []string) []string {
	names := []string{os.Getenv(tokenFileVariable)}
	for i, arg := range args {
		if name, found := strings.CutPrefix(arg, "--token-file="); found {
			names = append(names, name)
		}
		if i > 0 && args[i-1] == "--token-file" {
			names = append(names, arg)
		}
	}

	return slices.DeleteFunc(names, func(name string) bool {
		_, err := os.Lstat(name)
		return err == nil || !looksLikeToken.MatchString(name)
	})
}
