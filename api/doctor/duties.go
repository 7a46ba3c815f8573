package doctor

import (
	"cmp"
	"fmt"
	"strings"
	"time"
)

// dutyLimit is how long a kind of the leader's background work may fail before it is a warning.
const dutyLimit = time.Minute

// checkDuties reports the leader's background work that keeps failing.
func checkDuties(e *examination) {
	if e.Watch == nil {
		return
	}

	k := key("failing", "duty")
	var names []string
	failure := ""
	for _, d := range e.Watch.FailingDuties {
		if micros(d.Age) >= dutyLimit || e.isOpen(k) {
			names, failure = append(names, d.Duty), cmp.Or(failure, d.Error)
		}
	}
	if len(names) == 0 {
		if micros(e.Watch.Term) < dutyLimit { // this leader may not have tried all of them yet
			e.unknown(k)
		}
		return
	}

	quiet := ""
	if cause := e.obstacle(); cause != nil && e.announced(cause) {
		quiet = "its cause has been reported"
	}
	e.add(Finding{
		Key: k, Severity: Warning, Title: "background work of the leader keeps failing",
		What:    fmt.Sprintf("the leader's background work %s keeps failing: %s", firstFew(names), strings.ReplaceAll(failure, "\n", "; ")),
		Why:     "The leader retries it. Until it succeeds, the work that it names is not done.",
		Actions: steps(e.anywhere("server").search("read the leader's warnings", "level=WARN")),
	}).quiet(quiet)
}
