package doctor

import (
	"fmt"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/bytesize"
	"github.com/localsnap/localsnap/internal/quote"
)

// checkCopies names the unfinished restores, imports and updates that keep space from other copies, or have stopped.
// checkVolumeMoves reports the moves.
func checkCopies(e *examination) {
	var running, stopped []string
	var do []Action
	const runningTitle, stoppedTitle = "unfinished copies claim space", "unfinished copies have stopped"
	claims := &Table{Lead: runningTitle, Columns: []string{"Volume", "Claims", "In pool"}}
	written := &Table{Lead: stoppedTitle, Columns: []string{"Volume", "Written"}}
	for _, c := range e.Pools.Copies {
		name := quote.Argument(abridge(c.File))
		switch {
		case !c.Running:
			if len(stopped) == 0 {
				do = cancelCopy(client.VolumeUsage{File: c.File, User: c.User, Bytes: c.Written, Copy: c.Kind, Open: c.Reserved})
			}
			stopped = append(stopped, fmt.Sprintf("%s (%s written)", name, bytesize.About(c.Written)))
			written.add(name, bytesize.About(c.Written))
		case c.Claimed > 0:
			running = append(running, fmt.Sprintf("%s (%s in pool %s)", name, bytesize.About(c.Claimed), c.Pool))
			claims.add(name, bytesize.About(c.Claimed), c.Pool)
		}
	}
	if len(running) > 0 {
		e.add(Finding{
			Key: key("copies", "running"), Severity: Note, Title: runningTitle, What: runningTitle + ": " + firstFew(running), Table: claims,
			Why:     "Other imports, restores and moves must fit beside them. A claim ends a minute after its copy has stopped.",
			Actions: steps(wait("wait for them", "localsnap volume list -r")),
		})
	}
	if len(stopped) > 0 {
		if len(do) > 0 {
			do[0].Or = true
		}
		e.add(Finding{
			Key: key("copies", "stopped"), Severity: Note, Title: stoppedTitle, What: stoppedTitle + ": " + firstFew(stopped), Table: written,
			Why:     "Their volumes are incomplete, and the data that they have written uses space.",
			Actions: append(steps(hand("to continue a restore or an import, repeat its command")), do...),
		})
	}
}
