package doctor

import (
	"fmt"
	"strings"
	"time"

	"github.com/localsnap/localsnap/api/client"
)

const (
	// maxHandovers exceeds the handovers of any migration. Two running guests reach it in about a minute.
	maxHandovers = 1000
	// maxPairAge exceeds the duration of any migration.
	maxPairAge = 24 * time.Hour
)

// checkPairs reports pairs of reservations that are not those of a migration.
func checkPairs(e *examination) {
	seen := make(map[string]client.Reservation)
	var busy, old []string
	for _, r := range e.Open.Reservations {
		peer, second := seen[r.Peer]
		if !second {
			seen[r.UUID] = r
			continue
		}
		name := fmt.Sprintf("%s (%s and %s)", r.File, min(r.Machine, peer.Machine), max(r.Machine, peer.Machine))
		switch {
		case r.Handovers+peer.Handovers > maxHandovers:
			busy = append(busy, name)
		case e.Now.Sub(time.UnixMicro(int64(max(r.Time, peer.Time)))) > maxPairAge:
			old = append(old, name)
		}
	}
	end := steps(run("", "localsnap reservation list"), run("delete the reservation of the machine that should not have the volume", "localsnap reservation delete disk:UUID"))
	if len(busy) > 0 {
		const title = "two machines are using the same volume"
		e.add(Finding{
			Key: key("pairs", "busy"), Severity: Problem, Title: title, What: title + ": " + firstFew(busy),
			Why:     "A pair is for a migration: if a guest runs on both machines, they destroy its file system.",
			Actions: append(steps(hand("stop one guest, and check the file system")), end...),
		})
	}
	if len(old) > 0 {
		const title = "volumes have been open on two machines for over a day"
		e.add(Finding{
			Key: key("pairs", "old"), Severity: Warning, Title: title, What: title + ": " + firstFew(old),
			Why: "A migration has probably left a disk behind, which can still write, and blocks the next migration.", Actions: end,
		})
	}
}

// firstFew joins the first five names.
func firstFew(names []string) string {
	if len(names) > 5 {
		names = append(names[:5:5], "...")
	}
	return strings.Join(names, ", ")
}
