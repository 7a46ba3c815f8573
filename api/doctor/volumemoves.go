package doctor

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/paths"
	"github.com/localsnap/localsnap/internal/quote"
)

// maxMoveIdle is how long a move may be without a mover before it counts as abandoned.
const maxMoveIdle = 10 * time.Minute

// checkVolumeMoves reports the moves between pools that need the operator.
func checkVolumeMoves(e *examination) {
	for _, m := range e.Pools.Moves {
		k, name := key("volume-move", m.File), fmt.Sprintf("the move of %s to pool %s", abridge(m.File), m.Pool)
		switch {
		case m.Superseded:
			command, pool := moveCommand(m)
			do := steps(run("", command+" --adopt"))
			if m.Pool == "" {
				do = steps(hand("start all nodes, and create the volume's new pool again if it is missing"), run("", command+" --adopt"+pool))
			}
			title := abridge(m.File) + " was moved after the metadata backup"
			e.add(Finding{
				Key: key("moved-volume", m.File), Severity: Problem, Title: title, What: title,
				Why: "The restored metadata refers to its old location, so the volume cannot be used. Its data is in the new pool.", Actions: do,
			})
		case m.State == client.MoveFailed:
			title := name + " has failed"
			e.add(Finding{
				Key: k, Severity: Warning, Title: title, What: title + ": " + m.Failure, Why: unfinishedCopy, Actions: endMove(m),
			}).immediately()
		case time.Duration(m.Idle)*time.Second <= maxMoveIdle:
		case m.State != client.MoveQueued:
			e.add(Finding{Key: k, Severity: Warning, What: name + " was abandoned", Why: unfinishedCopy, Actions: endMove(m)})
		case !slices.ContainsFunc(e.Pools.Moves, func(m client.VolumeMove) bool { return m.Node != "" }): // or it waits its turn
			e.add(Finding{
				Key: k, Severity: Warning, What: name + " waits for a node", Why: "No running node has both a metadata server and a gateway. " + unfinishedCopy, Actions: endMove(m),
			})
		}
	}
}

const unfinishedCopy = "The volume works, but the unfinished copy and a snapshot use space."

// endMove returns the steps for a move that does not continue by itself.
func endMove(m client.VolumeMove) []Action {
	command, pool := moveCommand(m)
	do := steps(run("delete the copy", command+" --cancel"))
	if !m.Differs && !paths.Within(m.File, client.RecycleBin) {
		do = append(do, run("resume the move", command+pool).or())
	}
	return do
}

// moveCommand returns the command for a move without any flags, and the flag that names its pool.
func moveCommand(m client.VolumeMove) (command, pool string) {
	return "localsnap volume move " + quote.Argument(m.File), " --pool " + cmp.Or(m.Pool, "POOL")
}

// resumeCommand returns the command that resumes the move of a volume.
func resumeCommand(e *examination, volume string) string {
	m := client.VolumeMove{File: volume}
	if i := slices.IndexFunc(e.Pools.Moves, func(m client.VolumeMove) bool { return m.File == volume }); i >= 0 {
		m = e.Pools.Moves[i]
	}
	command, pool := moveCommand(m)
	return command + pool
}
