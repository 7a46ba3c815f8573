package doctor

// checkVetoes reports that the leader has dropped a step of its own, which shows a bug.
func checkVetoes(e *examination) {
	const key = "vetoes"
	if len(e.Fleet.Vetoes) == 0 {
		e.sound(key, "the leader has planned no unsafe step lately")
		return
	}
	e.add(Finding{
		Key: key, Severity: Problem, Title: "the leader has dropped an unsafe step",
		What: "the leader has dropped an unsafe step: " + e.Fleet.Vetoes[0].Rule,
		Why:  "This is a bug in localsnap. The step has changed nothing, but some data may lack replicas, and its I/O may wait.",
		Actions: []Action{
			{Do: Mend, Hint: "start the nodes and drives that are down, and report the bug with this file", Command: "localsnap doctor --bundle report.tar.gz"},
		},
	}).immediately()
}
