package doctor

import (
	"github.com/dustin/go-humanize/english"
)

func checkDisks(e *examination) {
	n := 0
	for _, r := range e.Open.Reservations {
		if r.Doubtful {
			n++
		}
	}
	if n > 0 {
		e.add(Finding{
			Key: key("doubtful-disks", ""), Severity: Problem, Title: "I/O on disks is blocked since the metadata was restored",
			What: "I/O on " + english.Plural(n, "disk", "") + " is blocked since the metadata was restored",
			Why:  "Other disks may have replaced them after the restored metadata was saved, which the cluster cannot detect.",
			Actions: steps(listReservations, run("confirm each disk that is still in use", "localsnap reservation take-over disk:UUID"),
				run("delete the other reservations", "localsnap reservation delete disk:UUID")),
		})
	}
}

var listReservations = run("", "localsnap reservation list")
