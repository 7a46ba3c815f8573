package actions

import (
	"context"
	"encoding/json"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/internal/apierror"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/bytesize"
)

// queueRun returns an operation that requests a run of the job in the parameter Name.
func queueRun(p *params, request fsm.RunRequest) operation {
	c := fsm.QueueBackupRun{Job: p.required("Name"), Request: request, Time: p.now}
	return change(c, func(r fsm.BackupRun) reply { return &client.BackupRunReply{Run: renderRun(r, p.now)} })
}

func runBackupJob(p *params) operation { return queueRun(p, fsm.RunRequest{}) }

func findBackups(p *params) operation {
	return queueRun(p, fsm.RunRequest{Kind: fsm.RunFind, Path: p.required("File"), Time: p.number("Time", math.MaxInt64, 0)})
}

func restoreBackup(p *params) operation {
	p.required("Time")
	r := fsm.RunRequest{Kind: fsm.RunRestore, Path: p.required("File"), Source: p.required("Source"), Time: p.number("Time", math.MaxInt64, 0), Pool: p.optional("Poolset")}
	return namingFile(r.Path, queueRun(p, r))
}

func listBackupRuns(p *params) operation {
	name, number, page := p.required("Name"), p.number("Number", math.MaxUint64, 0), p.page()
	return query(func(s *fsm.State) (reply, error) {
		j, err := s.BackupJob(name)
		if err != nil {
			return nil, err
		}
		runs := []client.BackupRun{}
		for _, r := range s.BackupRuns(j) {
			if r.Number == number || number == 0 && r.Kind != fsm.RunFind {
				runs = append(runs, renderRun(r, p.now))
			}
		}
		if number != 0 && len(runs) == 0 {
			return nil, apierror.New(client.NotExist, "backup job %s has no run %d", name, number)
		}
		return &client.BackupRunsReply{TotalCount: len(runs), Runs: fsm.PageOf(runs, page)}, nil
	})
}

func renderRun(r fsm.BackupRun, now uint64) client.BackupRun {
	shown := client.BackupRun{
		Number: r.Number, Job: r.Job, Kind: client.RunKind(r.Kind), State: client.RunState(r.State),
		File: r.Path, Source: r.Source, Time: r.Time, Poolset: r.Pool,
		Runner: r.Runner, Attempts: r.Attempts, Queued: r.Queued, Began: r.Began, Ended: r.Updated,
		Total: r.Total, Done: r.Done, Sent: r.Sent, Summary: r.Summary, Lag: r.Lag,
	}
	switch {
	case r.Leased(now), r.State == fsm.RunQueued:
		shown.Ended = 0
	case r.State == fsm.RunRunning:
		shown.State, shown.Ended, shown.Summary = client.RunQueued, 0, "its runner has stopped responding"
	case r.State == fsm.RunAbandoned:
		shown.State, shown.Summary = client.RunFailed, fmt.Sprintf("the run was interrupted %s: see the log of the runner on %s", english.Plural(r.Attempts, "time", ""), r.Runner)
	}
	for _, b := range r.Backups {
		shown.Backups = append(shown.Backups, client.StoredBackup(b))
	}
	return shown
}

// array decodes an optional parameter that holds a JSON array.
func array[T any](p *params, name string) (elements []T) {
	if text := p.optional(name); text != "" && json.Unmarshal([]byte(text), &elements) != nil {
		p.fail("parameter %s is not a JSON array of the documented objects", name)
	}
	return elements
}

func reportRunner(p *params) operation {
	return just(fsm.ReportRunner{Exposed: p.optional("Exposed"), Runner: fsm.Runner{
		Name: p.required("Runner"), Time: p.now, Trouble: p.optional("Trouble"), Repositories: array[fsm.AllowedRepository](p, "Repositories"),
	}})
}

func claimBackupRun(p *params) operation {
	c := fsm.ClaimBackupRun{
		Job: p.required("Name"), Runner: p.required("Runner"), Repository: p.required("Repository"), RepositoryID: p.requiredUUID("RepositoryID"),
		Lease: p.requiredUUID("Lease"), Time: p.now,
	}
	render := func(j fsm.BackupJob) reply {
		answer := &client.ClaimReply{Plan: renderPlan(j.BackupPlan)}
		if i := slices.IndexFunc(j.Open, func(r fsm.BackupRun) bool { return r.Lease == c.Lease }); i >= 0 {
			answer.Run = new(renderRun(j.Open[i], p.now))
		}
		return answer
	}
	return func(ctx context.Context, m Metadata) (reply, error) {
		err := m.Read(ctx, func(s *fsm.State) error {
			j, err := s.BackupJob(c.Job)
			if err == nil && nextRun(j, p.now) <= p.now {
				c.DueAfter = &j.Scheduled
			}
			return err
		})
		if err != nil {
			return nil, err
		}
		return change(c, render)(ctx, m)
	}
}

// updateBackupRun also records the end of a run as an event.
func updateBackupRun(p *params) operation {
	c := fsm.UpdateBackupRun{Job: p.required("Name"), Lease: p.requiredUUID("Lease"), Time: p.now, Lag: p.optional("Lag"), Progress: fsm.RunProgress{
		State: fsm.RunState(p.required("State")), Summary: p.optional("Summary"), Backups: array[fsm.StoredBackup](p, "Backups"),
		Total: p.number("Total", math.MaxUint64, 0), Done: p.number("Done", math.MaxUint64, 0), Sent: p.number("Sent", math.MaxUint64, 0),
	}}
	return func(ctx context.Context, m Metadata) (reply, error) {
		value, err := m.Do(ctx, c)
		if r, ok := value.(fsm.BackupRun); ok && r.Kind != fsm.RunFind && (r.State == fsm.RunSucceeded || r.State == fsm.RunFailed) {
			// The run has ended, also if its event is lost with the leadership.
			_, _ = m.Do(ctx, fsm.RecordEvents{Events: []fsm.Event{eventOf(r)}})
		}
		return &client.Reply{}, err
	}
}

// eventOf returns the note about a finished run. The problem of a failed job is a separate event, which
// stays open until a run succeeds.
func eventOf(r fsm.BackupRun) fsm.Event {
	what := "a run of backup job " + r.Job
	if r.Kind == fsm.RunRestore {
		what = "the restore of " + r.Path
	}
	took := time.Duration(r.Updated-min(r.Began, r.Updated)) * time.Microsecond
	return fsm.Event{
		Key: "backup run", Severity: fsm.Note, What: what + " " + string(r.State), Time: r.Updated,
		Why: fmt.Sprintf("%v on %s, %s processed, %s sent: %s", took.Round(time.Second), r.Runner, bytesize.About(r.Done), bytesize.About(r.Sent), r.Summary),
	}
}
