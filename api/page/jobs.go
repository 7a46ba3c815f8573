package page

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/fsm/retention"
	"github.com/localsnap/localsnap/internal/bytesize"
)

// jobPage returns the URL of a backup job's page.
func jobPage(name string) string { return link("/job", "name", name) }

// jobs returns the backup jobs and their runners. Only administrators have any.
func (v *visitor) jobs(ctx context.Context) (client.BackupJobsReply, error) {
	if !v.Admin {
		return client.BackupJobsReply{}, nil
	}
	reply, err := v.api.ListBackupJobs(ctx, client.ListBackupJobsRequest{})
	slices.SortFunc(reply.Jobs, byName(func(job client.BackupJob) string { return job.Name }))
	return reply, err
}

func findJob(all client.BackupJobsReply, name string) (client.BackupJob, error) {
	i := slices.IndexFunc(all.Jobs, func(j client.BackupJob) bool { return j.Name == name })
	if i < 0 {
		return client.BackupJob{}, &client.Error{Code: client.NotExist, Detail: fmt.Sprintf("backup job %.64q does not exist", name)}
	}
	return all.Jobs[i], nil
}

func (v *visitor) job(ctx context.Context, name string) (client.BackupJob, error) {
	all, err := v.api.ListBackupJobs(ctx, client.ListBackupJobsRequest{})
	if err != nil {
		return client.BackupJob{}, err
	}
	return findJob(all, name)
}

// job shows a backup job with its runs.
func (p *page) job(w http.ResponseWriter, r *http.Request, v *visitor) {
	job, err := v.job(r.Context(), r.FormValue("name"))
	var runs client.BackupRunsReply
	if err == nil {
		runs, err = v.api.ListBackupRuns(r.Context(), client.ListBackupRunsRequest{Name: job.Name, Page: client.Page{Limit: 100}})
	}
	if err != nil {
		p.fail(w, r, v, err)
		return
	}
	p.show(w, r, http.StatusOK, "job", view{Title: job.Name, At: "/backups", Visitor: v, Body: struct {
		client.BackupJob
		Runs []client.BackupRun
	}{job, runs.Runs}})
}

// planFields are the settings of a job. Its From and Pools are left to the command line.
var planFields = []field{
	{Name: "Repository", Label: "Repository", Hint: "Only root can allow another one, with localsnap backup job set on each machine that runs jobs."},
	{Name: "Directory", Label: "Volumes", Hint: "A directory. / is all volumes, and the metadata."},
	{Name: "Every", Label: "Run every"},
	{Name: "At", Label: "At", Hint: "A time of day, such as 02:00"},
	{Name: "Zone", Label: "Time zone", Hint: "Such as UTC or Europe/Berlin"},
	{Name: "Limit", Label: "Rate limit", Hint: "Per second, such as 50M. Leave it empty for none.", Optional: true},
	{Name: "Keep", Label: "Keep", Optional: true, Hint: "7d,4w,12mo keeps one backup of each of the last 7 days, 4 weeks and 12 months. Leave it empty to keep all. " +
		"The machines keep at least the minimum that root has set."},
	{Name: "ExpireDeleted", Label: "Delete the backups of a deleted volume after"},
	{Name: "Check", Label: "Compare all unchanged blocks within", Hint: "The runs download the latest backups once in this time, and replace damaged data."},
}

// backupOnly names the fields that a follow job lacks.
var backupOnly = []string{"Keep", "ExpireDeleted", "Check"}

// offerPlan fills a form with a plan, and offers the repositories that root has allowed.
func offerPlan(form *actionView, plan client.BackupPlan, runners []client.Runner) {
	locations := []string{plan.Repository}
	for _, runner := range runners {
		for _, allowed := range runner.Repositories {
			locations = append(locations, allowed.Location)
		}
	}
	repository := form.field("Repository")
	for _, location := range slices.Compact(sortedNames(locations)) {
		if location != "" {
			repository.Options = append(repository.Options, option{location, location})
		}
	}
	for name, value := range map[string]string{
		"Repository": plan.Repository, "Directory": plan.Directory, "At": plan.At, "Zone": plan.Zone, "Keep": retention.Display(plan.Keep),
	} {
		form.field(name).Value = value
	}
	if plan.Limit > 0 {
		form.field("Limit").Value = bytesize.Text(plan.Limit)
	}
	form.field("Every").offerPeriods(plan.Every, 15*minute, hour, 4*hour, 12*hour, day)
	form.field("ExpireDeleted").offerPeriods(plan.ExpireDeleted, 0, 30*day, 90*day, 366*day)
	form.field("Check").offerPeriods(*cmp.Or(plan.Check, new(uint64(30*day))), 0, week, 30*day, 90*day)
	if plan.Follow {
		form.Fields = slices.DeleteFunc(form.Fields, func(f field) bool { return slices.Contains(backupOnly, f.Name) })
	}
}

// setJob stores a job with the settings of a form. Those that the form lacks come from plan.
func setJob(ctx context.Context, v *visitor, form url.Values, plan client.BackupPlan) (string, error) {
	if form.Get("Repository") != plan.Repository {
		plan.Repository, plan.RepositoryID = form.Get("Repository"), ""
	}
	plan.Directory, plan.At, plan.Zone = form.Get("Directory"), form.Get("At"), form.Get("Zone")
	var errs [5]error
	plan.Limit, errs[0] = optionalRate(form, "Limit")
	plan.Every, errs[1] = chosenPeriod(form, "Every")
	if !plan.Follow {
		plan.Keep, plan.Check = form.Get("Keep"), new(uint64)
		plan.ExpireDeleted, errs[2] = chosenPeriod(form, "ExpireDeleted")
		*plan.Check, errs[3] = chosenPeriod(form, "Check")
		if plan.Keep != "" {
			_, errs[4] = retention.ParseTyped(plan.Keep)
		}
	}
	if err := errors.Join(errs[:]...); err != nil {
		return "", err
	}
	return jobPage(form.Get("Name")), v.api.SetBackupJob(ctx, client.SetBackupJobRequest{Name: form.Get("Name"), BackupPlan: plan})
}

var addJobAction = action{
	Title: "Add a backup job", done: "Job added.", home: "/backups",
	Says:   "The cluster runs the job on any machine that can reach its repository.",
	Fields: slices.Concat([]field{{Name: "Name", Label: "Name", Value: "nightly"}}, planFields),
	prepare: func(ctx context.Context, v *visitor, form *actionView) error {
		all, err := v.api.ListBackupJobs(ctx, client.ListBackupJobsRequest{})
		offerPlan(form, client.BackupPlan{Directory: "/", At: "02:00", Zone: "UTC", Every: day, Keep: "7d,4w,12mo"}, all.Runners)
		if err == nil && len(form.field("Repository").Options) == 0 {
			form.Says = "No machine has a repository yet. Only root can add one, because its credentials stay on the machines. Run these commands on a node:"
			form.Fields, form.Copy = nil, []instruction{
				{Command: "sudo localsnap backup key backup.key"},
				{Command: "sudo localsnap backup job set nightly REPOSITORY --at 02:00 --keep 7d,4w,12mo --key backup.key"},
			}
		}
		return err
	},
	do: func(ctx context.Context, v *visitor, form url.Values) (string, error) {
		_, err := v.job(ctx, form.Get("Name"))
		if !client.Refused(err, client.NotExist) {
			return "", cmp.Or(err, fmt.Errorf("backup job %s already exists: change it, or choose another name", form.Get("Name")))
		}
		return setJob(ctx, v, form, client.BackupPlan{})
	},
}

var changeJobAction = action{
	Title: "Change the job", done: "Job changed.", home: "/backups",
	Says:   "The settings apply from the next run. A shorter retention deletes backups then.",
	Fields: planFields,
	prepare: func(ctx context.Context, v *visitor, form *actionView) error {
		all, err := v.api.ListBackupJobs(ctx, client.ListBackupJobsRequest{})
		job, missing := findJob(all, form.Name)
		offerPlan(form, job.BackupPlan, all.Runners)
		return cmp.Or(err, missing)
	},
	do: func(ctx context.Context, v *visitor, form url.Values) (string, error) {
		job, err := v.job(ctx, form.Get("Name"))
		if err != nil {
			return "", err
		}
		return setJob(ctx, v, form, job.BackupPlan)
	},
}

var runJobAction = action{
	Title: "Run now", Says: "The job runs once, in addition to its schedule.", done: "Run queued.", home: "/backups",
	do: func(ctx context.Context, v *visitor, form url.Values) (string, error) {
		_, err := v.api.RunBackupJob(ctx, client.BackupJobRequest{Name: form.Get("Name")})
		return jobPage(form.Get("Name")), err
	},
}

var pauseJobAction = action{
	Title: "Pause the job", Says: "The job does not run until you resume it. A run in progress is canceled.", done: "Job paused.", home: "/backups",
	do: func(ctx context.Context, v *visitor, form url.Values) (string, error) {
		return jobPage(form.Get("Name")), v.api.PauseBackupJob(ctx, client.PauseBackupJobRequest{Name: form.Get("Name")})
	},
}

var resumeJobAction = action{
	Title: "Resume the job", done: "Job resumed.", home: "/backups",
	Says: "The job runs at its next scheduled time. After a restore or failover, first make sure that the other site no longer runs it.",
	do: func(ctx context.Context, v *visitor, form url.Values) (string, error) {
		return jobPage(form.Get("Name")), v.api.ResumeBackupJob(ctx, client.BackupJobRequest{Name: form.Get("Name")})
	},
}

var removeJobAction = action{
	Title: "Remove the job", Danger: true, done: "Job removed.", home: "/backups",
	Says: "The job no longer runs. Its backups remain in the repository. Its last snapshot of each volume remains too, and uses space until you delete it. " +
		"To get the commands that delete them, use localsnap backup job remove instead.",
	do: func(ctx context.Context, v *visitor, form url.Values) (string, error) {
		return "/backups", v.api.RemoveBackupJob(ctx, client.BackupJobRequest{Name: form.Get("Name")})
	},
}
