package envfile

import (
	"regexp"
	"strings"
	"unicode"

	encoding "golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

var (
	lineEnd = regexp.MustCompile(`\r?\n|\r`)

	// These match a whole line. Their first group is the line without its comment.
	commentPatterns = []*regexp.Regexp{
		regexp.MustCompile(`^()[#;].*$`),
		regexp.MustCompile(`^(\[.*?\])[\s\pZ]*(?:[#;].*)?$`),
		regexp.MustCompile(`^([^=]*=[\s\pZ]*(?:"[^"]*"|'[^']*'))[\s\pZ]*(?:[#;].*)?$`),
		regexp.MustCompile(`^(.*?)[\s\pZ]+[#;].*$`),
	}
)

// Lines splits a file that systemd does not read, as any editor saves it. It removes the space around each line, and
// comments. A comment starts with # or ; at the start of a line, or after a space outside quotes.
func Lines(text string) []string {
	text, _, _ = transform.String(encoding.BOMOverride(transform.Nop), text) // it replaces invalid UTF-16, and does not fail

	lines := lineEnd.Split(text, -1)
	for i, line := range lines {
		lines[i] = withoutComment(strings.TrimSpace(line))
	}
	return lines
}

func isQuote(r rune) bool { return unicode.Is(unicode.Quotation_Mark, r) }

func withoutComment(line string) string {
	for _, pattern := range commentPatterns {
		if match := pattern.FindStringSubmatch(line); match != nil {
			return match[1]
		}
	}
	return line
}

// Assignment returns a line from which Lines and Cut read back the value, or false if there is none.
func Assignment(name, value string) (line string, ok bool) {
	quotes := []string{"", `"`, "'"}
	if strings.ContainsFunc(value, isQuote) {
		quotes = quotes[1:] // or the value could look like a mistyped one
	}
	for _, quote := range quotes {
		line = name + "=" + quote + value + quote
		if _, read, _ := Cut(Lines(line)[0]); read == value {
			return line, true
		}
	}
	return "", false
}
