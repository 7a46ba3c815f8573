package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/fsm/retention"
	"github.com/localsnap/localsnap/internal/bytesize"
	"github.com/localsnap/localsnap/internal/sleep"
)

type backupJobCmd struct {
	access `embed:""`

	Set    backupJobSet    `cmd:"" help:"Create or change a job that backs up volumes, or that follows a repository."`
	List   backupJobList   `cmd:"" help:"List the jobs, or the settings and runs of one." example:"nightly"`
	Start  backupJobRun    `cmd:"" name:"run" help:"Run a job now, and wait for the result." example:"nightly"`
	Pause  backupJobPause  `cmd:"" help:"Stop a job's run, and start no more." example:"nightly"`
	Resume backupJobResume `cmd:"" help:"Resume a paused job." example:"nightly"`
	Remove backupJobRemove `cmd:"" help:"Remove a job. Its backups remain." example:"nightly"`
}

func (*backupJobCmd) Help() string {
	return "Jobs are stored in the cluster's metadata, and run on any node that can open their repository. Only administrators manage them."
}

func listJobs(ctx context.Context, a *access) (client.BackupJobsReply, error) {
	return get(ctx, a, a.api.ListBackupJobs, client.ListBackupJobsRequest{})
}

// findJob returns the named job, or nil.
func findJob(reply client.BackupJobsReply, name string) *client.BackupJob {
	if i := slices.IndexFunc(reply.Jobs, func(j client.BackupJob) bool { return j.Name == name }); i >= 0 {
		return &reply.Jobs[i]
	}
	return nil
}

func getJob(ctx context.Context, a *access, name string) (client.BackupJob, error) {
	reply, err := listJobs(ctx, a)
	if j := findJob(reply, name); j != nil {
		return *j, nil
	}
	return client.BackupJob{}, cmp.Or(err, fmt.Errorf("backup job %.64q does not exist: see localsnap backup job list", name))
}

func jobWork(j client.BackupJob) string {
	volumes := "all volumes"
	if j.Directory != "/" {
		volumes = "the volumes in " + j.Directory
	}
	if j.Follow {
		return "follows " + volumes + " from " + j.Repository
	}
	return "backs up " + volumes + " to " + j.Repository
}

func jobSchedule(p client.BackupPlan) string {
	if p.Every == uint64(day.Seconds()) {
		return "daily at " + p.At + " " + p.Zone
	}
	return fmt.Sprint("every ", interval(p.Every))
}

func jobState(j client.BackupJob) string {
	switch {
	case j.Paused == client.PausedByOperator:
		return "paused"
	case j.Paused != "":
		return "paused by " + string(j.Paused)
	case j.Current != nil && j.Fault != client.JobMissed:
		return string(j.Current.State)
	}
	return cmp.Or(string(j.Fault), "ok")
}

// runTime returns how long a finished run took.
func runTime(r client.BackupRun) string {
	if r.Began == 0 || r.Ended < r.Began {
		return "-"
	}
	return (time.Duration(r.Ended-r.Began) * time.Microsecond).Round(100 * time.Millisecond).String()
}

// optionalTime is timeText for a time that may be 0.
func optionalTime(micros uint64) string {
	if micros == 0 {
		return "-"
	}
	return timeText(micros)
}

type backupJobList struct {
	Name string `arg:"" optional:"" help:"Show the settings, runners and last runs of this job."`
}

func (c *backupJobList) Run(ctx context.Context, a *access) error {
	if c.Name != "" {
		return c.showOne(ctx, a)
	}
	reply, err := listJobs(ctx, a)
	if err != nil {
		return err
	}
	return a.show(reply.Jobs, func(w io.Writer) error {
		return table(w, "JOB\tKIND\tREPOSITORY\tSCHEDULE\tSTATE\tLAST RUN\tDURATION\tSENT\tNEXT RUN\tRUNNERS", len(reply.Jobs), func(i int) row {
			j, kind := reply.Jobs[i], client.RunBackup
			if j.Follow {
				kind = client.RunFollow
			}
			last := cmp.Or(j.Last, new(client.BackupRun))
			return row{j.Name, kind, j.Repository, jobSchedule(j.BackupPlan), jobState(j), optionalTime(last.Began), runTime(*last), bytesize.About(last.Sent), optionalTime(j.Next), len(j.Runners)}
		})
	})
}

func (c *backupJobList) showOne(ctx context.Context, a *access) error {
	j, err := getJob(ctx, a, c.Name)
	if err != nil {
		return err
	}
	reply, err := get(ctx, a, a.api.ListBackupRuns, client.ListBackupRunsRequest{Name: c.Name, Page: client.Page{Limit: pageSize}})
	if err != nil {
		return err
	}
	runs := reply.Runs
	slices.Reverse(runs)
	return a.show(struct {
		client.BackupJob
		Runs []client.BackupRun
	}{j, runs}, func(w io.Writer) error {
		if err := describeJob(j).print(w); err != nil {
			return err
		}
		fmt.Fprintln(w)
		return table(w, "RUN\tKIND\tSTATE\tBEGAN\tDURATION\tPROCESSED\tSENT\tRUNNER\tSUMMARY", len(runs), func(i int) row {
			r := runs[i]
			return row{r.Number, r.Kind, r.State, optionalTime(r.Began), runTime(r), bytesize.About(r.Done), bytesize.About(r.Sent), cmp.Or(r.Runner, "-"), cmp.Or(r.Summary, "-")}
		})
	})
}

func describeJob(j client.BackupJob) (f form) {
	f.add("Job", j.Name+" "+jobWork(j))
	f.add("Schedule", jobSchedule(j.BackupPlan))
	f.add("Next run", optionalTime(j.Next))
	f.add("State", strings.TrimSuffix(jobState(j)+": "+j.Trouble, ": "))
	if j.Limit > 0 {
		f.add("Limit", bytesize.About(j.Limit)+"/s")
	}
	if !j.Follow {
		f.add("Keep", cmp.Or(retention.Display(j.Keep), "all"))
	}
	if j.ExpireDeleted > 0 {
		f.add("Expire deleted", jobExpiryText(j))
	}
	if !j.Follow && j.Check != nil && *j.Check > 0 {
		f.add("Check", interval(*j.Check).String())
	}
	if j.From != "" {
		f.add("From", j.From)
	}
	f.add("Pools", j.Pools...)
	f.add("Runners", cmp.Or(strings.Join(j.Runners, ", "), "none"))
	f.add("Unable", j.Unable...)
	return f
}

// jobExpiryText says when the backups of a deleted volume expire, for a job that has asked for an expiry.
func jobExpiryText(j client.BackupJob) string {
	switch expiry := j.Expiry(); {
	case j.ExpiryInForce == nil:
		return interval(expiry).String() + ", if the allow-list permits it; no runner has reported that"
	case expiry == 0:
		return "never, because the allow-list permits no expiry; to change that, run as root: " + expiryCommand(j.Name, j.Repository, "DURATION")
	case expiry != j.ExpireDeleted:
		return interval(expiry).String() + ", the allow-list's minimum"
	default:
		return interval(expiry).String()
	}
}

// expiryCommand returns the command that permits an expiry in the allow-list, and gives it to a job.
func expiryCommand(job, repository, duration string) string {
	return fmt.Sprintf("localsnap backup job set %s %s --expire-deleted %s", argument(job), argument(repository), argument(duration))
}

// jobName is the argument of the commands that act on one job.
type jobName struct {
	Name string `arg:"" help:"Name of the job."`
}

type backupJobRun struct {
	jobName
	NoWait bool `help:"Return once the run is queued."`

	began  time.Time
	warned bool // that no runner claims the run
}

func (c *backupJobRun) Run(ctx context.Context, a *access) error {
	queued, err := get(ctx, a, a.api.RunBackupJob, client.BackupJobRequest{Name: c.Name})
	if err != nil {
		return err
	}
	r := queued.Run
	if c.NoWait {
		return a.say(r, "queued run %d of job %s", r.Number, c.Name)
	}
	c.began = time.Now()
	bar := progress{w: a.err, what: "job " + c.Name, terminal: isTerminal(a.err), next: time.Now().Add(waitLine)}
	err = sleep.Poll(ctx, jobPoll, func() (done bool, err error) {
		if r, err = c.examine(ctx, a, r); err != nil || r.Ended != 0 {
			return true, err
		}
		bar.note = ", " + string(r.State)
		bar.at(int(99*float64(r.Done)/float64(max(r.Total, 1))), false)
		return false, nil
	})
	bar.end()
	switch {
	case err != nil:
		return fmt.Errorf("%w; the run remains in the cluster: check it with localsnap backup job list %s", err, argument(c.Name))
	case r.State == client.RunFailed:
		return fmt.Errorf("run %d of job %s failed on %s: %s", r.Number, c.Name, r.Runner, r.Summary)
	case r.State != client.RunSucceeded:
		return fmt.Errorf("run %d of job %s was %s", r.Number, c.Name, r.State)
	}
	return a.say(r, "run %d of job %s took %s on %s, and sent %s: %s", r.Number, c.Name, runTime(r), r.Runner, bytesize.About(r.Sent), r.Summary)
}

// examine returns the present state of a run. It fails if no runner will take it.
func (c *backupJobRun) examine(ctx context.Context, a *access, r client.BackupRun) (client.BackupRun, error) {
	reply, err := get(ctx, a, a.api.ListBackupRuns, client.ListBackupRunsRequest{Name: c.Name, Number: r.Number, Page: client.Page{Limit: 1}})
	if err != nil || len(reply.Runs) == 0 {
		return r, err
	}
	r = reply.Runs[0]
	if r.State != client.RunQueued {
		return r, nil
	}
	j, err := getJob(ctx, a, c.Name)
	unclaimed := j.Claimable && r.Attempts == 0 && time.Since(c.began) > 2*runnerWait
	switch {
	case j.Fault == client.JobMissed:
		err = errors.New(j.Trouble)
	case unclaimed && len(j.Runners) == 0:
		err = fmt.Errorf("no runner can serve job %s: %s", c.Name, whyNoRunner(j))
	case unclaimed && !c.warned: // the leader lists a runner for some time after it has stopped
		c.warned = true
		fmt.Fprintf(a.err, "note: no runner has taken the run yet; check systemctl status localsnap-runner on %s\n", plain(strings.Join(j.Runners, ", ")))
	}
	return r, err
}

func whyNoRunner(j client.BackupJob) string {
	return cmp.Or(strings.Join(j.Unable, "; "), "start one with systemctl enable --now localsnap-runner")
}

type backupJobPause struct{ jobName }

func (c *backupJobPause) Run(ctx context.Context, a *access) error {
	if err := tell(ctx, a, a.api.PauseBackupJob, client.PauseBackupJobRequest{Name: c.Name}); err != nil {
		return err
	}
	return a.say(c.jobName, "paused job %s", c.Name)
}

type backupJobResume struct{ jobName }

func (c *backupJobResume) Run(ctx context.Context, a *access) error {
	if err := tell(ctx, a, a.api.ResumeBackupJob, client.BackupJobRequest{Name: c.Name}); err != nil {
		return err
	}
	j, err := getJob(ctx, a, c.Name)
	if err != nil {
		return err
	}
	return a.say(j, "resumed job %s; its next run is at %s", c.Name, optionalTime(j.Next))
}

type backupJobRemove struct{ jobName }

func (c *backupJobRemove) Run(ctx context.Context, a *access) error {
	j, err := getJob(ctx, a, c.Name)
	if err != nil {
		return err
	}
	if err := tell(ctx, a, a.api.RemoveBackupJob, client.BackupJobRequest{Name: c.Name}); err != nil {
		return err
	}
	noteLeftovers(ctx, a, j)
	return a.say(c.jobName, "removed job %s; its backups remain in %s", c.Name, j.Repository)
}

// visibleJobs returns the cluster's jobs, or none if the caller may not manage them.
func visibleJobs(ctx context.Context, a *access) ([]client.BackupJob, error) {
	reply, err := get(ctx, a, a.api.ListBackupJobs, client.ListBackupJobsRequest{})
	if client.Refused(err, client.InvalidUser) {
		return nil, nil
	}
	return reply.Jobs, err
}

// pauseForRestore pauses the jobs of a repository from which the cluster is about to be restored. A backup
// job would record a half-restored cluster, and a follow job would compete with the restore.
func pauseForRestore(ctx context.Context, a *access, repositoryID string) error {
	jobs, err := visibleJobs(ctx, a)
	for _, j := range jobs {
		if j.RepositoryID != repositoryID || j.Paused != "" {
			continue
		}
		if err := tell(ctx, a, a.api.PauseBackupJob, client.PauseBackupJobRequest{Name: j.Name, Reason: client.PausedByRestore}); err != nil {
			return err
		}
		fmt.Fprintf(a.err, "note: paused job %s; resume it after the restore with localsnap backup job resume %[1]s\n", argument(j.Name))
	}
	return err
}

// noteFailover names the follow jobs that a failover has paused.
func noteFailover(ctx context.Context, a *access) {
	jobs, _ := visibleJobs(ctx, a) // doctor names them too
	for _, j := range jobs {
		if j.Paused == client.PausedByFailover {
			fmt.Fprintf(a.err, "note: the follow job %s is paused\n", plain(j.Name))
		}
	}
}
