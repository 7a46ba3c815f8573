package role

import (
	"fmt"
	"regexp"
	"time"
)

// nextStep matches the part of an error that tells the operator what to do. That is a further sentence, or a clause
// that begins with an instruction or names a command.
var nextStep = regexp.MustCompile(`(?s)(?:\. [A-Z]` +
	`|[:;] (?:check|connect|do not|if|mount|move|replace|restart|restore|see|specify|stop|upgrade) ` +
	`|[:;] (?:[^:;.]* )?(?:localsnap|systemctl) [a-z]).*`)

// pastFault describes a fault from which a role has recovered. The advice in its text no longer applies.
func pastFault(fault string, last time.Time) string {
	return fmt.Sprintf("at %s: %s", last.UTC().Format("2006-01-02 15:04 UTC"), nextStep.ReplaceAllString(fault, ""))
}
