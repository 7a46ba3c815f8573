package retention

import (
	"fmt"
	"regexp"
	"strings"
	"time"
)

// The unit "m" means months in a policy, but minutes in an interval. Stored policies have it, so Parse accepts it.
// People neither type nor see it, and our clients do not send it.

var bareMonths = regexp.MustCompile(`([0-9]+)m\b`)

// ParseTyped is Parse for a policy that a person has typed. It rejects the unit "m".
func ParseTyped(text string) (Policy, error) {
	if err := checkMonths(text); err != nil {
		return nil, err
	}
	return Parse(text)
}

// CheckAtInterval returns an error if a policy probably means minutes by "m": that is its only rule, and its items
// come more often than daily. It would keep one item of each month.
func CheckAtInterval(text string, interval time.Duration) error {
	if strings.Contains(text, ",") || interval >= 24*time.Hour {
		return nil
	}
	return checkMonths(text)
}

func checkMonths(text string) error {
	if rule := bareMonths.FindStringSubmatch(text); rule != nil {
		return fmt.Errorf("%.20s in the retention policy is ambiguous: write %.20[2]smo for months, or %.20[2]smin for minutes", rule[0], rule[1])
	}
	return nil
}

// Same reports whether the texts of two policies differ at most in their spelling of months.
func Same(a, b string) bool { return Display(a) == Display(b) }

// Display returns the text of a policy with months as "mo".
func Display(policy string) string { return bareMonths.ReplaceAllString(policy, "${1}mo") }
