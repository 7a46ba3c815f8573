// Package percent formats the extent of a fault, so that findings, commands and pages agree on it.
package percent

import "fmt"

// Of formats part as a percentage of all. It rounds up, so that a small fault does not read as 0%.
func Of(part, all int) string {
	all = max(all, part, 1)
	return fmt.Sprintf("%d%%", (100*part+all-1)/all)
}
