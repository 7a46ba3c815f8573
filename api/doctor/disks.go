package doctor

import (
	"fmt"
	"slices"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/quote"
)

// maxNamedDisks is the number of disks for which a finding has commands. The next ones follow when those are decided.
const maxNamedDisks = 10

func checkDisks(e *examination) {
	doubtful := slices.DeleteFunc(slices.Clone(e.Open.Reservations), func(r client.Reservation) bool { return !r.Doubtful })
	if len(doubtful) == 0 {
		return
	}

	var do []Action
	for _, r := range doubtful[:min(len(doubtful), maxNamedDisks)] {
		inUse := fmt.Sprintf("if %s still uses its disk of %s", quote.Word(r.Machine), quote.Word(r.File))
		do = append(do,
			run(inUse, fmt.Sprintf("localsnap reservation take-over %s --user root", r.Export())),
			run("if it does not", fmt.Sprintf("localsnap reservation delete %s --user root", r.Export())).or())
	}
	if len(doubtful) > maxNamedDisks {
		do = append(do, run("list the other disks", "localsnap reservation list --user root"))
	}

	e.add(Finding{
		Key: key("doubtful-disks", ""), Severity: Problem, Title: "I/O on disks is blocked since the metadata was restored",
		What:    "I/O on " + english.Plural(len(doubtful), "disk", "") + " is blocked since the metadata was restored",
		Why:     "Other disks may have replaced them after the restored metadata was saved, which the cluster cannot detect.",
		Actions: do,
	}).during(afterAcceptance)
}
