package page

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strconv"

	"github.com/localsnap/localsnap/api/client"
)

// The metadata servers cannot read a repository. To list or restore backups, the UI queues a run, and
// shows its page until a runner has finished it.

// fullListing is the number of backups in a run that may not have listed all.
const fullListing = 100

func runPage(r client.BackupRun) string {
	return link("/run", "job", r.Job, "number", fmt.Sprint(r.Number))
}

// run shows the progress of a run, and the backups that it has found.
func (p *page) run(w http.ResponseWriter, r *http.Request, v *visitor) {
	number, _ := strconv.ParseUint(r.FormValue("number"), 10, 64)
	job, err := v.job(r.Context(), r.FormValue("job"))
	var found client.BackupRunsReply
	if err == nil {
		found, err = v.api.ListBackupRuns(r.Context(), client.ListBackupRunsRequest{Name: job.Name, Number: number})
	}
	if err == nil && (number == 0 || len(found.Runs) != 1) {
		err = &client.Error{Code: client.NotExist, Detail: "this run is no longer listed: repeat the request"}
	}
	if err != nil {
		p.fail(w, r, v, err)
		return
	}
	body := struct {
		client.BackupRun
		Of    client.BackupJob
		Older uint64 // the time before which there may be more backups
	}{BackupRun: found.Runs[0], Of: job}
	if len(body.Backups) >= fullListing {
		body.Older = body.Backups[len(body.Backups)-1].Time
	}
	p.show(w, r, http.StatusOK, "run", view{Title: "Backups", At: "/backups", Visitor: v, Body: body})
}

var findBackupsAction = action{
	Title: "List backups", home: "/backups",
	Says: "A machine reads the list from the job's repository. The volume need not exist any more.",
	Fields: []field{
		{Name: "File", Label: "Volume", Value: "/"},
		{Name: "Job", Label: "Job"},
		{Name: "Time", Hidden: true},
	},
	prepare: func(ctx context.Context, v *visitor, form *actionView) error {
		all, err := v.api.ListBackupJobs(ctx, client.ListBackupJobsRequest{})
		f := form.field("Job")
		for _, job := range all.Jobs {
			f.Options = append(f.Options, option{job.Name, job.Name + " (" + job.Repository + ")"})
		}
		if err == nil && len(all.Jobs) == 0 {
			form.Says = "The cluster has no backup job, so no machine can read a repository for it. To list the backups yourself:"
			form.Fields, form.Copy = nil, []instruction{{Command: "localsnap backup list REPOSITORY"}}
		}
		return err
	},
	do: func(ctx context.Context, v *visitor, form url.Values) (string, error) {
		before, _ := strconv.ParseUint(form.Get("Time"), 10, 64) // 0 lists the newest
		reply, err := v.api.FindBackups(ctx, client.FindBackupsRequest{Name: form.Get("Job"), File: form.Get("File"), Time: before})
		return runPage(reply.Run), err
	},
}

var restoreBackupAction = action{
	Title: "Restore the backup", home: "/backups",
	Says: "A machine restores the backup to a new volume, which gets the backup's owner. The volume is usable when it is complete.",
	Fields: []field{
		{Name: "New", Label: "Path of the new volume"},
		{Name: "Pool", Label: "Pool"},
		{Name: "Job", Hidden: true}, {Name: "Source", Hidden: true}, {Name: "Time", Hidden: true},
	},
	prepare: offerPools,
	do: func(ctx context.Context, v *visitor, form url.Values) (string, error) {
		at, err := strconv.ParseUint(form.Get("Time"), 10, 64)
		if err != nil {
			return "", errors.New("no backup is selected: choose one from a volume's list of backups")
		}
		reply, err := v.api.RestoreBackup(ctx, client.RestoreBackupRequest{
			Name: form.Get("Job"), Source: form.Get("Source"), Time: at, File: form.Get("New"), Poolset: form.Get("Pool"),
		})
		return runPage(reply.Run), err
	},
}
