package doctor

import "strings"

// checkUserPurges names the deleted users whose purge waits. The finding is only a note, because most obstacles end by themselves.
func checkUserPurges(e *examination) {
	if e.Watch == nil || len(e.Watch.DelayedPurges) == 0 {
		return
	}

	var reasons []string
	for _, p := range e.Watch.DelayedPurges {
		reasons = append(reasons, p.User+": "+p.Obstacle)
	}
	e.add(Finding{
		Key: key("user-purges", ""), Severity: Note, Title: "the purges of deleted users wait",
		What:    "the purge waits for " + strings.Join(reasons, "; "),
		Why:     "Until its purge ends, a deleted user's volumes use space, and its name is not free.",
		Actions: steps(run("see the state of each deletion", "localsnap user list")),
	})
}
