package bundle

import (
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/localsnap/localsnap/cmd/internal/bundle/redact"
	"github.com/localsnap/localsnap/cmd/internal/node/envfile"
	"github.com/localsnap/localsnap/internal/quote"
)

const removed = redact.Removed

// Secrets holds values that must not appear in a bundle, although no pattern may match them.
// The zero value is empty. It is safe for concurrent use.
type Secrets struct {
	mu     sync.Mutex
	values []string
}

// Add records a secret. For a URL, it also records the parts that an error could quote on their own.
func (s *Secrets) Add(value string) {
	values := []string{value, url.QueryEscape(value)}
	if u, err := url.Parse(value); err == nil && u.Host != "" {
		password, _ := u.User.Password()
		values = append(values, password, u.Path, u.EscapedPath(), u.RawQuery, u.Path[strings.LastIndexByte(u.Path, '/')+1:])
		for _, parameter := range u.Query() {
			values = append(values, parameter...)
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.values = append(s.values, values...)
}

// AddVariables records the secrets among assignments of the form NAME=VALUE.
func (s *Secrets) AddVariables(assignments []string) {
	for _, line := range assignments {
		if name, value, _ := envfile.Cut(line); redact.IsSecret(name, value) || name == "AWS_ACCESS_KEY_ID" {
			s.Add(value)
		}
	}
}

// scrubber removes secrets from text.
type scrubber struct{ known []string }

func (s *Secrets) scrubber() *scrubber {
	s.mu.Lock()
	defer s.mu.Unlock()
	return &scrubber{slices.Clone(s.values)}
}

// quoted matches a string in Go's syntax.
const quoted = `"(?:[^"\\\n]|\\.)*"`

// patterns lists the shapes that a bundle omits besides those of package redact, because it goes to strangers.
// They apply in this order.
var patterns = []struct {
	shape *regexp.Regexp
	with  string
}{
	{regexp.MustCompile(`(?s)-----BEGIN .*?(-----END [A-Z ]*-----|$)`), removed},
	// Messages quote what a user has typed or a peer has sent. The message may end within the quotes.
	{regexp.MustCompile(quoted + `|".*`), removed},
	// Any part of a webhook's URL can be its secret, even the host.
	{regexp.MustCompile(`(?i)(https?)(://|%3A%2F%2F)\S+`), "$1://" + removed},
	{regexp.MustCompile(`://\S*@`), "://" + removed + "@"},
	{regexp.MustCompile(`(://[^\s?]*)\?\S+`), "$1?" + removed},
	{regexp.MustCompile(`(?i)(bearer|authorization:( \w+)?) \S+`), "$1 " + removed},
	{regexp.MustCompile(`(?i)((token|secret|passw(or)?d|passphrase|key|key_id|credential|signature|label)=|--token )\S+`), "$1" + removed},
	// Join tokens, also malformed ones.
	{regexp.MustCompile(`localsnap1\.\S+`), removed},
	// The export of a reservation opens its volume, and its purpose is a user's text.
	{regexp.MustCompile(`\b(disk [0-9a-f-]{36} of .*? for|is reserved for) .*`), "$1 " + removed},
	{regexp.MustCompile(`\b(disk[: ]|vm:|reservation )[0-9a-fA-F-]{16,}`), "$1" + removed},
	// API tokens, and the passphrases that the Proxmox plugin generates.
	{regexp.MustCompile(`[0-9a-fA-F]{48,}|[A-Z2-7]{26,}`), removed},
}

// text scrubs free text, such as an error, and escapes its control characters.
func (s *scrubber) text(text string) string {
	text = redact.Text(text, s.known...)
	for _, p := range patterns {
		text = p.shape.ReplaceAllString(text, p.with)
	}
	return quote.Text(text)
}

// value scrubs a word, or the content of a quoted string.
func (s *scrubber) value(value string) string {
	if text, err := strconv.Unquote(value); err == nil {
		return strconv.Quote(s.text(text))
	}
	return s.text(value)
}

// set returns the set of the words in text.
func set(text string) map[string]bool {
	words := make(map[string]bool)
	for word := range strings.FieldsSeq(text) {
		words[word] = true
	}
	return words
}
