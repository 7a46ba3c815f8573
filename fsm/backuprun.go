package fsm

import (
	"bytes"
	"cmp"
	"slices"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/internal/paths"
	"github.com/localsnap/localsnap/internal/quote"
)

// BackupRun is a piece of work on a job's repository. A runner claims it under a lease, which it renews
// with each report of its progress. Once the lease has lapsed, any runner can claim the run and resume it.
//
// The lease only avoids duplicate work. The locks and pins of the repository, and the reservations of
// volumes, make an overlap harmless, so the lease can rely on the wall clock.
type BackupRun struct {
	Number uint64
	Job    string
	RunRequest
	RunProgress

	Runner   string    `json:",omitempty"` // of the last claim
	Lease    uuid.UUID `json:",omitzero"`  // of the last claim
	Attempts int       `json:",omitempty"` // number of claims

	Lag string `json:",omitempty"` // what a RunFollow has left out of date

	Queued  uint64
	Began   uint64 `json:",omitempty"`
	Updated uint64 // time of the last change; for a finished run, its end
}

// RunRequest describes the work of a run.
type RunRequest struct {
	Kind RunKind
	Path string `json:",omitempty"` // the volume whose backups RunFind lists, or that RunRestore creates

	// For RunRestore, Source and Time are the ID of the volume and the time of its backup. For RunFind,
	// Time selects the earlier backups, unless it is 0.
	Source string `json:",omitempty"`
	Time   uint64 `json:",omitempty"`
	Pool   string `json:",omitempty"` // for RunRestore
}

// RunProgress is what a runner reports about a run.
type RunProgress struct {
	State             RunState
	Total, Done, Sent uint64 // bytes

	Summary string         `json:",omitempty"` // what was done, or why the run failed or was interrupted
	Backups []StoredBackup `json:",omitempty"` // the result of RunFind, newest first
}

// StoredBackup identifies a backup in a repository.
type StoredBackup struct {
	Source     string // ID of its volume
	Time       uint64
	Size, Data uint64 // bytes
	Doubtful   bool   `json:",omitempty"`
}

// RunKind is the kind of work of a run.
type RunKind string

// The kinds of runs. A job executes one run of each kind at a time.
const (
	RunBackup  RunKind = "backup"
	RunFollow  RunKind = "follow"
	RunFind    RunKind = "find"
	RunRestore RunKind = "restore"
)

// RunState is the state of a run.
type RunState string

// The states of a run.
const (
	RunQueued    RunState = "queued"
	RunRunning   RunState = "running"
	RunSucceeded RunState = "succeeded"
	RunFailed    RunState = "failed"
	RunCanceled  RunState = "canceled"
	RunAbandoned RunState = "abandoned" // it was interrupted too often
)

const (
	// runLease is how long a claim lasts without a renewal, in microseconds.
	runLease = 30 * 1_000_000
	// MaxFound is the number of backups that one RunFind returns.
	MaxFound = 100

	maxAttempts = 10 // claims of one run
	maxOpenRuns = 16 // for each job and kind
	maxPastRuns = 30 // for each job and kind

	counterRun counter = "backupruns"
)

// Only finished runs are records of their own. The others are part of their job.
func (BackupRun) table() string         { return "backupruns" }
func (r BackupRun) key() []byte         { return []byte(text(r.Job) + number(r.Number)) }
func (BackupRun) entries() []indexEntry { return nil }

// Leased reports whether a runner holds the run at a time.
func (r BackupRun) Leased(now uint64) bool {
	return r.State == RunRunning && distance(r.Updated, now) < runLease
}

// distance returns the time between two readings of a clock that may have been set back.
func distance(a, b uint64) uint64 { return max(a, b) - min(a, b) }

// finishedRuns returns the retained finished runs of a job, oldest first.
func (s *State) finishedRuns(job string) (runs []BackupRun) {
	prefix := []byte(text(job))
	for r := range recordsFrom[BackupRun](s, prefix) {
		if !bytes.HasPrefix(r.key(), prefix) {
			break
		}
		runs = append(runs, r)
	}
	return runs
}

// BackupRuns returns the open and the retained finished runs of a job, newest first.
func (s *State) BackupRuns(j BackupJob) []BackupRun {
	runs := append(s.finishedRuns(j.Name), j.Open...)
	slices.SortFunc(runs, func(a, b BackupRun) int { return cmp.Compare(b.Number, a.Number) })
	return runs
}

// Blocked reports whether a run of a kind must wait for one that a runner holds. Besides the job's own,
// that is a backup of the same volumes to the same repository, which would delete this one's snapshots.
func (s *State) Blocked(j BackupJob, kind RunKind, now uint64) bool {
	return slices.ContainsFunc(s.BackupJobs(), func(other BackupJob) bool {
		if !slices.ContainsFunc(other.Open, func(r BackupRun) bool { return r.Kind == kind && r.Leased(now) }) {
			return false
		}
		return other.Name == j.Name || kind == RunBackup && other.Repository == j.Repository && s.backupsOverlap(j.Directory, other.Directory)
	})
}

// backupsOverlap reports whether the backups of two directories can include the same volume. A backup
// includes whole groups, and with them the members outside its directory.
func (s *State) backupsOverlap(a, b string) bool {
	if paths.Within(a, b) || paths.Within(b, a) {
		return true
	}
	groupsInA, groupsInB := make(map[string]bool), make(map[string]bool)
	for _, id := range s.allMemberIDs() {
		v := s.volume(id)
		group := v.groupKey()
		groupsInA[group] = groupsInA[group] || paths.Within(v.Path, a)
		groupsInB[group] = groupsInB[group] || paths.Within(v.Path, b)
		if groupsInA[group] && groupsInB[group] {
			return true
		}
	}
	return false
}

// enqueue adds a run to j, which the caller must store.
func (s *State) enqueue(j *BackupJob, request RunRequest, now uint64) BackupRun {
	r := BackupRun{Number: s.next(counterRun), Job: j.Name, RunRequest: request, RunProgress: RunProgress{State: RunQueued}, Queued: now, Updated: now}
	j.Open = append(slices.Clip(j.Open), r)
	return r
}

// finishRun moves r from the open runs of j, which the caller must store, to its history.
func (s *State) finishRun(j *BackupJob, r BackupRun) {
	j.Open = slices.DeleteFunc(slices.Clone(j.Open), func(open BackupRun) bool { return open.Number == r.Number })
	if r.Kind == j.Kind() && r.State != RunCanceled {
		j.Last = &r
	}
	if r.Kind == j.Kind() && r.State == RunSucceeded {
		j.Succeeded = r.Began
	}
	past := slices.DeleteFunc(s.finishedRuns(j.Name), func(old BackupRun) bool { return old.Kind != r.Kind })
	for _, old := range past[:max(0, len(past)+1-maxPastRuns)] {
		remove(s, old)
	}
	put(s, r)
}

// cancelRuns ends the selected open runs of j, which the caller must store.
func (s *State) cancelRuns(j *BackupJob, now uint64, selected func(BackupRun) bool) {
	for _, r := range j.Open {
		if selected(r) {
			r.State, r.Updated = RunCanceled, max(r.Updated, now)
			s.finishRun(j, r)
		}
	}
}

// QueueBackupRun requests a run, and returns it as a BackupRun. An empty Kind selects that of the job.
// If an equal request is waiting, it returns that instead. A run that has begun counts only for a
// restore: a backup or a search must see everything that happened before the request.
type QueueBackupRun struct {
	Job     string
	Request RunRequest
	Time    uint64
}

func (c QueueBackupRun) apply(s *State) (any, error) {
	j, err := s.BackupJob(c.Job)
	if err != nil {
		return nil, err
	}
	c.Request.Kind = cmp.Or(c.Request.Kind, j.Kind())
	open := 0
	for _, r := range j.Open {
		if r.RunRequest == c.Request && (r.Attempts == 0 || r.Kind == RunRestore) {
			return r, nil
		}
		if r.Kind == c.Request.Kind {
			open++
		}
	}
	if err := c.check(s, j); err != nil {
		return nil, err
	}
	if open >= maxOpenRuns {
		return nil, refuse(BadStatus, "backup job %s has %d unfinished requests of this kind, which is the limit: wait for them, or check its runners", j.Name, open)
	}
	r := s.enqueue(&j, c.Request, c.Time)
	put(s, j)
	return r, nil
}

func (c QueueBackupRun) check(s *State, j BackupJob) error {
	switch r := c.Request; r.Kind {
	case RunFind:
		return checkPath(r.Path)
	case RunRestore:
		if err := cmp.Or(checkNew(r.Path), checkName(r.Source), checkGiven(r.Pool, checkName)); err != nil {
			return err
		}
		if f, ok := s.lookup(r.Path); ok && (f.Volume == nil || f.Volume.Mark != Restoring) {
			return refuse(Exists, "%s already exists: restore to another name", r.Path)
		}
		_, err := s.parent(r.Path)
		return err
	case j.Kind():
		if j.Paused != "" {
			return refuse(BadStatus, "backup job %s is paused: resume it with localsnap backup job resume %[1]s", quote.Argument(j.Name))
		}
		return nil
	}
	return refuse(InvalidArgument, "backup job %s has no runs of kind %.64q", j.Name, c.Request.Kind)
}

// ClaimBackupRun gives a runner the job's oldest run that can begin or resume. It returns the BackupJob,
// in whose Open that run has the Lease. No run has it if there is nothing to do.
type ClaimBackupRun struct {
	Job          string
	Repository   string // which the runner has opened
	RepositoryID uuid.UUID
	Runner       string
	Lease        uuid.UUID
	Time         uint64

	// DueAfter, if it equals the job's Scheduled, means that a scheduled run is due.
	DueAfter *uint64 `json:",omitempty"`
}

func (c ClaimBackupRun) apply(s *State) (any, error) {
	if err := checkName(c.Runner); err != nil {
		return nil, refuse(InvalidArgument, "runner %.64q: %v", c.Runner, err)
	}
	j, err := s.BackupJob(c.Job)
	switch {
	case err != nil:
		return nil, err
	case c.Repository != j.Repository || j.RepositoryID != uuid.Nil && c.RepositoryID != j.RepositoryID:
		return nil, refuse(BadStatus, "backup job %s uses another repository", j.Name)
	case slices.ContainsFunc(j.Open, func(r BackupRun) bool { return r.Lease == c.Lease }):
		return j, nil
	}
	j.RepositoryID = c.RepositoryID
	for _, r := range j.Open {
		if r.Attempts >= maxAttempts && !r.Leased(c.Time) {
			r.State, r.Updated = RunAbandoned, c.Time
			s.finishRun(&j, r)
		}
	}
	due := c.DueAfter != nil && *c.DueAfter == j.Scheduled && j.Paused == ""
	if due && !slices.ContainsFunc(j.Open, func(r BackupRun) bool { return r.Kind == j.Kind() }) {
		s.enqueue(&j, RunRequest{Kind: j.Kind()}, c.Time)
	}
	if i := slices.IndexFunc(j.Open, func(r BackupRun) bool { return !s.Blocked(j, r.Kind, c.Time) }); i >= 0 {
		j.Open = slices.Clone(j.Open)
		r := &j.Open[i]
		r.State, r.Runner, r.Lease = RunRunning, c.Runner, c.Lease
		r.Began, r.Updated = cmp.Or(r.Began, c.Time), c.Time
		r.Attempts++
		if r.Kind == j.Kind() {
			j.Scheduled = c.Time
		}
	}
	put(s, j)
	return j, nil
}

// UpdateBackupRun records the progress of the run that has a Lease, and returns the BackupRun. The state
// RunRunning renews the lease, even one that has lapsed. RunQueued gives it up, and RunSucceeded and RunFailed
// end the run. The command fails with NotExist if the run was canceled, or another runner has claimed it.
type UpdateBackupRun struct {
	Job      string
	Lease    uuid.UUID
	Progress RunProgress
	Time     uint64
	Lag      string `json:",omitempty" since:"8,drop"`
}

func (c UpdateBackupRun) apply(s *State) (any, error) {
	p := c.Progress
	ends := p.State == RunSucceeded || p.State == RunFailed
	if !ends && p.State != RunRunning && p.State != RunQueued {
		return nil, refuse(InvalidArgument, "a runner cannot report the state %.64q", p.State)
	}
	if len(p.Backups) > MaxFound {
		return nil, refuse(InvalidArgument, "%d backups: at most %d are allowed", len(p.Backups), MaxFound)
	}
	j, err := s.BackupJob(c.Job)
	if err != nil {
		return nil, err
	}
	i := slices.IndexFunc(j.Open, func(r BackupRun) bool { return r.Lease == c.Lease && r.State == RunRunning })
	if i < 0 {
		for _, r := range s.BackupRuns(j) {
			if r.Lease == c.Lease && r.State == p.State { // a retry
				return r, nil
			}
		}
		return nil, refuse(NotExist, "the run was canceled, or another runner has taken it over")
	}
	r := j.Open[i]
	p.Summary = clip(p.Summary)
	r.RunProgress, r.Updated, r.Lag = p, c.Time, clip(c.Lag)
	j.Open = slices.Clone(j.Open)
	j.Open[i] = r
	if ends {
		s.finishRun(&j, r)
	}
	put(s, j)
	return r, nil
}
