package arguments

import (
	"net/url"
	"strings"
)

// ParseCurve decodes a query of the Curve form. It accepts any name. If a name is repeated, the last value wins.
func ParseCurve(query string) Values {
	if FormEncoded(query) {
		query = strings.ReplaceAll(query, "+", "%20")
	}

	values := make(Values)
	earlier := make(map[string]string) // the last value of each name, still percent-encoded
	for pair := range strings.SplitSeq(query, "&") {
		encodedName, encoded, _ := strings.Cut(pair, "=")
		spelling, err := url.PathUnescape(encodedName)
		if err != nil {
			spelling = encodedName // it counts as an unknown name
		}

		name := UsualName(spelling)
		text, err := url.PathUnescape(encoded) // any remaining "+" is literal
		if err != nil {
			text = encoded
		}

		differs := earlier[name] != "" && earlier[name] != encoded
		values[name] = Value{Text: text, Err: err, Repeated: differs || values[name].Repeated}
		earlier[name] = encoded
	}
	return values
}

// FormEncoded reports whether a query uses form encoding, in which "+" means a space. Form encoders
// also escape slashes and never write %20. Other clients send names raw or partly escaped, and
// their "+" is literal.
func FormEncoded(query string) bool {
	return !Handwritten(query) && (strings.Contains(query, "%2F") || strings.Contains(query, "%2f"))
}

// Handwritten reports whether a query contains text that a form encoder never writes.
func Handwritten(query string) bool {
	return strings.Contains(query, "/") || strings.Contains(query, "%20")
}
