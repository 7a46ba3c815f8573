package doctor

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/phrase"
	"github.com/localsnap/localsnap/internal/quote"
)

const (
	// A run has stalled after one period of its job without progress, within these bounds.
	minRunPause = 90 * time.Second
	maxRunPause = 30 * time.Minute
	// maxRunnerPause is how long a runner may be absent, as during a restart, before that is a message.
	maxRunnerPause = 2 * time.Minute
	// maxLag is how long a follow job may skip newer backups. The source may still be completing their set.
	maxLag = time.Hour
)

// checkBackupJobs reports the jobs that fail, are paused, or depend on too few runners.
func checkBackupJobs(e *examination) {
	for _, j := range e.BackupJobs.Jobs {
		checkPause(e, j)
		checkLastRun(e, j)
		if j.Paused == "" {
			checkRunners(e, j)
			checkCopy(e, j)
		}
	}
}

// impactOf describes the effect of a job that does not run.
func impactOf(j client.BackupJob) string {
	if j.Follow {
		return "The standby volumes lack the backups made since the job's last successful run."
	}
	return "If the cluster is lost, so is the data written since the job's last successful run."
}

func checkPause(e *examination, j client.BackupJob) {
	title := jobKey(j) + " is paused"
	resume := run("", "localsnap backup job resume "+quote.Argument(j.Name))
	f := Finding{Key: pauseKey(j), Severity: Note, Title: title, What: title, Why: impactOf(j), Actions: steps(resume)}
	switch j.Paused {
	case "":
		e.sound(f.Key, jobKey(j)+" was resumed").immediately()
	case client.PausedByRestore:
		f.Severity, f.What = Warning, title+", because the cluster was restored"
		f.Actions = steps(hand("make sure that the restore is accepted, and that the original cluster no longer runs"), resume)
		e.add(f).immediately()
	case client.PausedByFailover:
		f.What, f.Why = title+" after a failover", "This cluster no longer follows the other site."
		f.Actions = steps(hand(`to follow it again, see docs/protect/standby-site.md, "The way back"`))
		e.add(f).logged()
	default:
		e.add(f).logged()
	}
}

func checkLastRun(e *examination, j client.BackupJob) {
	switch k := jobKey(j); {
	case j.Fault == client.JobFailed && strings.Contains(j.Trouble, phrase.Vanished):
		e.add(Finding{
			Key: k, Severity: Problem, Title: "backups have vanished from the repository of " + k, What: fmt.Sprintf("%s failed on %s: %s", k, j.Last.Runner, j.Trouble),
			Why: "These backups cannot be restored until their manifests are back. Nothing is pruned meanwhile, so their data stays and the repository grows.",
			Actions: steps(hand("check that "+j.Repository+" is complete and fully mounted, and bring the missing files back"),
				run("give these backups up", "localsnap backup prune REPOSITORY --accept-vanished").or(),
				run("", "localsnap backup job run "+quote.Argument(j.Name))),
		}).immediately()
	case j.Fault == client.JobFailed:
		e.add(Finding{
			Key: k, Severity: Problem, Title: k + " has failed", What: fmt.Sprintf("%s failed on %s: %s", k, j.Last.Runner, j.Trouble),
			Why: impactOf(j), Actions: steps(hand("remove the cause"), run("", "localsnap backup job run "+quote.Argument(j.Name))),
		}).immediately()
	case j.Fault == client.JobMissed:
		e.add(Finding{Key: k, Severity: Problem, Title: k + " has missed a run", What: k + " has missed a run: " + j.Trouble, Why: impactOf(j), Actions: enableRunners(j)})
	case j.Paused == "" && (j.Current == nil || j.Current.State == client.RunRunning):
		e.sound(k, k+" works again")
	default:
		e.unknown(k)
	}
}

// checkCopy reports a job that backs up to a copy of another job's repository. Setting such a job is refused,
// but resuming one is not, and earlier versions accepted it.
func checkCopy(e *examination, j client.BackupJob) {
	i := slices.IndexFunc(e.BackupJobs.Jobs, func(other client.BackupJob) bool {
		return other.Name < j.Name && other.Paused == "" && !other.Follow && other.RepositoryID == j.RepositoryID && other.Repository != j.Repository
	})
	if i < 0 || j.Follow || j.RepositoryID == "" {
		return
	}
	e.add(Finding{
		Key: key("copied-repository", j.Name), Severity: Warning, What: fmt.Sprintf("backup jobs %s and %s use copies of one repository", e.BackupJobs.Jobs[i].Name, j.Name),
		Why: "They delete each other's snapshots, so each run reads all data, and can fail.",
		Actions: steps(hand("delete the file localsnap-backups in "+j.Repository),
			run("give that copy its own ID", "localsnap backup job set "+quote.Argument(j.Name)+" REPOSITORY --init")),
	})
}

func checkRunners(e *examination, j client.BackupJob) {
	f := Finding{Key: key("runners", j.Name), Severity: Warning, Actions: enableRunners(j)}
	cause := ""
	switch {
	case len(j.Runners) == 0:
		f.Title, f.Why = "no runner can serve "+jobKey(j), "The job will miss its next run."
	case len(j.Runners) == 1:
		f.Title, f.Why = fmt.Sprintf("only the runner on %s can serve %s", j.Runners[0], jobKey(j)), "The job stops if that machine fails."
		if len(e.Servers.Servers) == 1 { // the cluster depends on one machine anyway
			f.Severity = Note
		}
	default:
		return
	}
	if j.Fault == client.JobMissed {
		cause = jobKey(j)
	}
	for _, n := range e.Nodes.Nodes {
		if n.Server != "" && len(j.Unable) == 0 { // such a node has a runner
			cause = cmp.Or(cause, e.absence(n))
		}
	}
	f.What = f.Title + unable(j)
	e.add(f).absorbedBy(cause).quietFor(maxRunnerPause)
}

// checkBackupRuns reports the runs that make no progress or take too long, and the follow jobs that succeed but lag.
func checkBackupRuns(e *examination) {
	for _, j := range e.BackupJobs.Jobs {
		period := min(max(time.Duration(j.Every)*time.Second, minRunPause), maxRunPause)
		checkRun(e, j.Current, Finding{Key: key("stalled-run", j.Name), Title: jobKey(j), Why: "Later runs do not start. " + impactOf(j)}, period)
		checkRunTime(e, j)
		if r := j.Restoring; r != nil {
			checkRun(e, r, Finding{Key: key("stalled-restore", j.Name), Title: "the restore of " + abridge(r.File), Why: "The volume stays incomplete."}, stallLimit)
		}
		if j.Last == nil || j.Last.Lag == "" || j.Paused != "" {
			continue
		}
		f := Finding{
			Key: key("lag", j.Name), Severity: Note, Title: jobKey(j) + " lags", What: jobKey(j) + " lags: " + j.Last.Lag,
			Why: "A failover would lose the writes since then.", Actions: steps(run("at the other site, find why a volume of the group has no backup", "localsnap backup job list")),
		}
		if _, stalled := e.stalled(f.Key, j.Last.Lag, maxLag); stalled {
			f.Severity = Warning
		}
		e.add(f)
	}
}

// checkRunTime reports a run that has outlasted the interval of its job.
func checkRunTime(e *examination, j client.BackupJob) {
	k, r := key("long-run", j.Name), j.Current
	interval := time.Duration(j.Every) * time.Second
	if r == nil || r.Began == 0 || e.Now.Sub(time.UnixMicro(int64(r.Began))) <= interval {
		if r != nil && j.Last != nil && micros(j.Last.Ended)-micros(j.Last.Began) > interval {
			e.unknown(k) // this run may take as long as the last one
		} else {
			e.sound(k, jobKey(j)+" is on schedule again")
		}
		return
	}
	title := "a run of " + jobKey(j) + " outlasts its interval"
	e.add(Finding{
		Key: k, Severity: Warning, Title: title, What: fmt.Sprintf("%s of %v: %s", title, interval, cmp.Or(r.Summary, "it waits for a runner")),
		Why: "The next run of all volumes waits for this one. " + impactOf(j),
		Actions: steps(wait("if this is the volume's first transfer, wait", "localsnap backup job list "+quote.Argument(j.Name)),
			run("raise the job's --limit or --every", "localsnap backup job set --help").or()),
	}).absorbedBy(e.shown(key("stalled-run", j.Name))).quietFor(maxRunnerPause) // a hung run is reported as stalled by then
}

// checkRun reports r if it has made no progress for limit. f has the key, the run's name as its title, and the effect.
func checkRun(e *examination, r *client.BackupRun, f Finding, limit time.Duration) {
	name := f.Title
	resolved := name + " is no longer stalled"
	if r == nil {
		e.sound(f.Key, resolved)
		return
	}
	// A run that passes from runner to runner has stalled too.
	idle, stalled := e.stalled(f.Key, fmt.Sprint(r.Number, r.Total, r.Done, r.Sent), limit)
	switch {
	case r.State != client.RunRunning: // see checkLastRun
		e.unknown(f.Key)
	case stalled:
		f.Severity, f.Title = Problem, name+" makes no progress"
		f.What = fmt.Sprintf("%s has made no progress on %s for %v: %s", name, r.Runner, idle, cmp.Or(r.Summary, "its repository or a volume does not respond"))
		at := install{manager: separate, name: r.Runner, role: "runner"}
		if e.anywhere("").manager == kubernetes {
			at = e.anywhere("")
		}
		f.Actions = steps(at.hand("check that the repository accepts reads and writes"), at.logs("read the runner's log"))
		e.add(f)
	default:
		e.sound(f.Key, resolved)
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
		run("check there that the runner reaches the repository", "systemctl status localsnap-runner"),
	}
}
