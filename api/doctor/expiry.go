package doctor

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"github.com/dustin/go-humanize/english"
)

// checkOverdueClones reports the clones whose expiry is postponed. Jobs often run a little late, so the
// finding is only a note for the first hour.
func checkOverdueClones(e *examination) {
	clones := e.Expired.FileInfos
	if len(clones) == 0 {
		return
	}

	var obstacles []string // each names its clone
	for _, f := range clones {
		obstacles = append(obstacles, cmp.Or(f.ExpiryPostponed, f.File+" is about to be deleted"))
	}
	if more := e.Expired.TotalCount - len(clones); more > 0 {
		obstacles = append(obstacles, fmt.Sprintf("and %d more", more))
	}

	severity := Note
	if oldest := time.UnixMicro(int64(clones[0].Expires)); e.Now.Sub(oldest) >= time.Hour {
		severity = Warning
	}
	e.add(Finding{
		Key: key("overdue-clones", ""), Severity: severity, Title: "expired clones still exist",
		What: english.Plural(e.Expired.TotalCount, "expired clone still exists", "expired clones still exist") + ": " + strings.Join(obstacles, "; "),
		Why:  "Each clone is deleted as soon as its obstacle ends, for example when its disk is next detached.",
		Actions: steps(
			run("to keep a clone", "localsnap clone expire VOLUME --never"),
			hand("otherwise, end its obstacle"),
		),
	})
}
