package doctor

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/quote"
)

// checkBackupJobs reports the jobs that fail, are paused, or depend on too few runners.
func checkBackupJobs(e *Evidence, found *findings) {
	for _, j := range e.BackupJobs.Jobs {
		name := "backup job " + j.Name
		impact := "If the cluster is lost, so is the data written since the job's last successful run."
		if j.Follow {
			impact = "The standby volumes lack the backups made since the job's last successful run."
		}
		resume := hand("localsnap backup job resume " + quote.Argument(j.Name))
		switch {
		case j.Paused == client.PausedByRestore:
			found.add(Warning, name+" is paused, because the cluster was restored", impact,
				hand("make sure that the restore is complete, and that the original cluster no longer runs"), resume)
		case j.Paused == client.PausedByFailover:
			found.add(Note, name+" is paused after a failover", "This cluster no longer follows the other site.",
				hand("to follow it again, see docs/protect/lost-cluster.md, \"The way back\""))
		case j.Paused != "":
			found.add(Note, name+" is paused", impact, resume)
		case j.Fault == client.JobFailed:
			found.add(Problem, fmt.Sprintf("%s failed on %s: %s", name, j.Last.Runner, j.Trouble), impact, hand("remove the cause"), hand("localsnap backup job run "+quote.Argument(j.Name)))
		case j.Fault == client.JobMissed:
			found.add(Problem, name+" has missed a run: "+j.Trouble, impact, enableRunners(j)...)
			continue
		}
		switch {
		case j.Paused != "":
		case len(j.Runners) == 0:
			found.add(Warning, "no runner can serve "+name+unable(j), "The job will miss its next run.", enableRunners(j)...)
		case len(j.Runners) == 1:
			severity := Warning
			if len(e.Servers.Servers) == 1 { // the cluster depends on one machine anyway
				severity = Note
			}
			found.add(severity, fmt.Sprintf("only the runner on %s can serve %s%s", j.Runners[0], name, unable(j)), "The job stops if that machine fails.", enableRunners(j)...)
		}
	}
}

// unable returns the reasons why runners cannot serve a job, in parentheses.
func unable(j client.BackupJob) string {
	if len(j.Unable) == 0 {
		return ""
	}
	return " (" + strings.Join(j.Unable, "; ") + ")"
}

func enableRunners(j client.BackupJob) []Action {
	from := cmp.Or(append(slices.Clone(j.Runners), "the machine that ran localsnap backup job set")...)
	return []Action{
		hand("copy /etc/localsnap/repositories.conf from " + from + " to each node with a metadata server and a gateway"),
		hand("check that they reach the repository, and there: systemctl status localsnap-runner"),
	}
}
