package doctor

import (
	"slices"

	"github.com/localsnap/localsnap/api/client"
)

// reportFork reports whether the copysets wait for a choice between the two sides of an earlier restore, and adds that finding.
func reportFork(e *examination) bool {
	resumed := e.filter(func(c client.Chunkserver) bool { return c.Resumed })
	returned := e.filter(func(c client.Chunkserver) bool { return c.Returned })
	if len(returned) == 0 {
		return false
	}

	e.add(Finding{
		Key: key("fork", ""), Severity: Problem, Title: "the drives have two histories",
		What: "an earlier restore resumed on " + e.names(resumed) + ", without " + e.names(returned),
		Why: "Each side may have writes that the other lacks, so I/O waits, and no drive changes. " +
			"If you never accepted that restore, nothing was written since, so keep the returned drives. Either choice is final.",
		Actions: slices.Concat(e.giveUpSide(returned, Written), e.giveUpSide(resumed, Unwritten)),
	})
	return true
}

// giveUpSide returns the steps that stop running drives, and remove them as lost.
func (e *examination) giveUpSide(drives []client.Chunkserver, choice Case) (do []Action) {
	for _, c := range drives {
		stop := e.at(c).stop()
		if _, _, onNode := e.driveOf(c.ID); onNode { // the node may also run the only server
			stop = e.at(c).hand("stop the node, take " + e.label(c) + " out without erasing it, and start the node again")
		}
		do = append(do, stop.in(choice), giveUp(Remove, c).in(choice))
	}
	return do
}
