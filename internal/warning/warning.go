// Package warning has the closed list of the texts that the API can put into a reply's field Warnings.
//
// A reply with a warning is still a success, and programs do not read warnings. So a warning must never stand for a
// result that differs from the request: such a request fails. list.go gives each text with the reason why it meets
// that rule. A test of this package fails for any other text that can reach the field.
package warning

import (
	"fmt"
	"slices"
	"strings"
)

// A template is an entry of the list, in the syntax of package fmt. Other packages cannot declare one.
type template string

// With returns the warning for the given details.
func (t template) With(details ...string) string {
	operands := make([]any, len(details))
	for i, detail := range details {
		operands[i] = detail
	}
	return fmt.Sprintf(string(t), operands...)
}

// Join returns several warnings as one text. It omits the empty ones.
func Join(warnings ...string) string {
	given := slices.DeleteFunc(slices.Clone(warnings), func(w string) bool { return w == "" })
	return strings.Join(given, "; ")
}

// About is like [Join], but begins with the name of the object that the warnings concern, unless all are empty.
func About(object string, warnings ...string) string {
	joined := Join(warnings...)
	if joined == "" {
		return ""
	}
	return object + ": " + joined
}
