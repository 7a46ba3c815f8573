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

// maxMoveIdle is how long a move may be without a running command before it counts as abandoned.
const maxMoveIdle = 10 * time.Minute

// checkVolumeMoves reports the moves between pools that need the operator.
func checkVolumeMoves(e *examination) {
	for _, m := range e.Pools.Moves {
		command, pool := moveCommand(m)
		switch {
		case m.Superseded:
			do := steps(run("", command+" --adopt"))
			if m.Pool == "" {
				do = steps(hand("start all nodes, and create the volume's new pool again if it is missing"), run("", command+" --adopt"+pool))
			}
			title := m.File + " was moved after the metadata backup"
			e.add(Finding{
				Key: key("moved-volume", m.File), Severity: Problem, Title: title, What: title,
				Why: "The restored metadata refers to its old location, so the volume cannot be used. Its data is in the new pool.", Actions: do,
			})
		case time.Duration(m.Idle)*time.Second > maxMoveIdle:
			do := steps(run("delete the copy", command+" --cancel"))
			if !paths.Within(m.File, client.RecycleBin) {
				do = append(do, run("resume the move", command+pool).or())
			}
			title := fmt.Sprintf("the move of %s to pool %s was abandoned", m.File, m.Pool)
			e.add(Finding{
				Key: key("volume-move", m.File), Severity: Warning, Title: title, What: title,
				Why: "The volume works, but the unfinished copy and a snapshot use space.", Actions: do,
			})
		}
	}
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
