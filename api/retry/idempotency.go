// Package retry has the conventions by which clients, load balancers and servers repeat an API request safely.
// An attempt is one transmission of a request. docs/api/retries.md describes the rules.
package retry

import "strings"

// HeaderNoEffect marks a reply with code -4 whose attempt has changed nothing, and never will. Without this header,
// the outcome of such an attempt is unknown.
const HeaderNoEffect = "Localsnap-No-Effect"

// IsQuery reports whether an action is read-only for all parameters. The action's name declares that.
func IsQuery(action string) bool {
	for _, verb := range []string{"List", "Get", "Check"} {
		if strings.HasPrefix(action, verb) {
			return true
		}
	}
	return action == "Children"
}
