package retention

import (
	"fmt"
	"regexp"
)

// The unit "m" means months in a policy, but minutes in an interval. Stored policies have it, so Parse accepts it.
// People neither type nor see it.

var bareMonths = regexp.MustCompile(`([0-9]+)m\b`)

// ParseTyped is Parse for a policy that a person has typed. It rejects the unit "m".
func ParseTyped(text string) (Policy, error) {
	if rule := bareMonths.FindStringSubmatch(text); rule != nil {
		return nil, fmt.Errorf("%.20s in the retention policy is ambiguous: write %.20[2]smo for months, or %.20[2]smin for minutes", rule[0], rule[1])
	}
	return Parse(text)
}

// Same reports whether the texts of two policies differ at most in their spelling of months.
func Same(a, b string) bool { return Display(a) == Display(b) }

// Display returns the text of a policy with months as "mo".
func Display(policy string) string { return bareMonths.ReplaceAllString(policy, "${1}mo") }
