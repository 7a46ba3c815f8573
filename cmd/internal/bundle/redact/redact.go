// Package redact removes secrets from the texts that leave a machine. An error can quote a secret, for
// example one that was put where the path of a file belongs.
package redact

import (
	"cmp"
	"regexp"
	"slices"
	"strings"
)

// Removed replaces text that is, or may be, secret.
const Removed = "[removed]"

// minSecret is the length of the shortest value that is searched for. A shorter one would match ordinary words.
const minSecret = 6

var (
	secretVariable = regexp.MustCompile(`^(KEY|AWS_SECRET_(ACCESS_)?KEY|AWS_\w+_TOKEN)$`)
	// keys matches join tokens, invitations, backup keys, the IDs of AWS keys, and private keys.
	keys     = regexp.MustCompile(`localsnap(-login)?1\.eyJ\S*|(?i:AGE-SECRET-KEY-)[\w-]{2,}|\bA[KS]IA[A-Z0-9]{12,}|(?s)-----BEGIN [A-Z ]*PRIVATE KEY.*?(-----END [A-Z ]*-----|$)`)
	userInfo = regexp.MustCompile(`://[^\s/:@]*:\S*@`)
)

// IsSecret reports whether a variable holds a secret, and not the path of one.
func IsSecret(name, value string) bool {
	return value != "" && secretVariable.MatchString(name) || Text(value) != value
}

// Text returns text without the known secrets, and without anything that has the shape of a key.
// Shorten a text only afterward, because a part of a secret is not recognized.
func Text(text string, known ...string) string {
	longestFirst := func(a, b string) int { return cmp.Compare(len(b), len(a)) } // one may contain another
	for _, secret := range slices.SortedFunc(slices.Values(known), longestFirst) {
		if len(secret) >= minSecret {
			text = strings.ReplaceAll(text, secret, Removed)
		}
	}
	text = keys.ReplaceAllString(text, Removed)
	return userInfo.ReplaceAllString(text, "://"+Removed+"@")
}
