package doctor

import (
	"github.com/dustin/go-humanize/english"
)

func checkDisks(e *Evidence, found *findings) {
	n := 0
	for _, r := range e.Open.Reservations {
		if r.Doubtful {
			n++
		}
	}
	if n > 0 {
		found.add(Problem, "I/O on "+english.Plural(n, "disk", "")+" is blocked since the metadata was restored",
			"Other disks may have replaced them after the restored metadata was saved. The cluster cannot detect this; only you can confirm it.",
			hand("confirm each disk that is still in use, and delete the other reservations: localsnap reservation list; localsnap reservation take-over disk:UUID"))
	}
}
