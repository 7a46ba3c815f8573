package runner

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/backup"
	"github.com/localsnap/localsnap/cmd/internal/backup/allowlist"
	"github.com/localsnap/localsnap/cmd/internal/backup/place"
	"github.com/localsnap/localsnap/cmd/internal/backup/transfer"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/bytesize"
	"github.com/localsnap/localsnap/internal/phrase"
)

// patience is how long a task retries a request. It exceeds maxOutage, so that an outage of this machine
// hands the run over instead of failing it.
const patience = 3 * time.Minute

// A task is one attempt at a run.
type task struct {
	run     client.BackupRun
	plan    client.BackupPlan
	allowed allowlist.Entry
	cluster *transfer.Cluster
	work    *backup.Work
	log     *slog.Logger
	confirm func(context.Context) error // renews the lease

	repository *backup.Repository
	done       []string               // the parts of the summary
	found      string                 // the backups that a search has found, as JSON
	lag        string                 // see client.BackupRun.Lag
	phase      atomic.Pointer[string] // what it is doing, for the finding about a run that stalls
}

// result is what the leader learns about a task.
type result struct {
	state                 client.RunState
	summary, backups, lag string
}

func (r *Runner) newTask(claim client.ClaimReply, allowed allowlist.Entry) *task {
	t := &task{run: *claim.Run, plan: claim.Plan, allowed: allowed, cluster: new(r.Cluster), work: &backup.Work{Limit: claim.Plan.Limit}}
	t.log = r.Log.With("job", t.run.Job, "run", t.run.Number)
	t.cluster.User, t.cluster.Job, t.cluster.Log = fsm.Root, t.run.Job, t.log
	t.cluster.Patience, t.cluster.FirstPatience = patience, 0
	if t.plan.Check != nil {
		t.work.CheckPeriod = time.Duration(*t.plan.Check) * time.Second
	}
	t.enter("it is opening the repository")
	return t
}

const transferring = "it is transferring data between the volumes and the repository"

// enter records the phase that begins.
func (t *task) enter(phase string) { t.phase.Store(&phase) }

// activity says what the task is doing. The leader receives it as the summary of the unfinished run.
func (t *task) activity() string {
	if volumes := t.work.Volumes(); len(volumes) > 0 {
		return "it is transferring " + strings.Join(volumes, ", ")
	}
	return *t.phase.Load()
}

func (t *task) execute(ctx context.Context) result {
	if err := t.openAndRun(ctx); err != nil {
		return result{state: client.RunFailed, summary: err.Error()}
	}
	return result{client.RunSucceeded, strings.Join(t.done, "; "), t.found, t.lag}
}

func (t *task) openAndRun(ctx context.Context) error {
	r, err := t.allowed.Open(ctx, allowlist.OpenOptions{Patience: patience, Log: t.log})
	if err != nil {
		return err
	}
	defer r.Close()
	if r.ID() != t.plan.RepositoryID {
		return fmt.Errorf("%v is not the job's repository: check what is mounted there", r)
	}
	t.repository = r
	t.enter(transferring)
	switch t.run.Kind {
	case client.RunBackup:
		return t.backUp(ctx)
	case client.RunFollow:
		return t.follow(ctx)
	case client.RunFind:
		return t.find(ctx)
	case client.RunRestore:
		return t.restore(ctx)
	}
	return fmt.Errorf("runs of kind %q need a newer runner", t.run.Kind)
}

// ask sends a request to the cluster.
func ask[Request, Reply any](ctx context.Context, do func(context.Context, Request) (Reply, error), request Request) (Reply, error) {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	return do(ctx, request)
}

// backUp also prunes after a failure: one bad volume must not fill the repository, and a full one needs
// pruning most.
func (t *task) backUp(ctx context.Context) error {
	who, err := ask(ctx, t.cluster.API.GetCaller, client.CallerRequest{})
	if err != nil {
		return err
	}
	job := backup.Job{Cluster: who.Cluster, Name: t.run.Job}
	if slices.Contains(t.allowed.Adopt, job.Name) {
		job.Adopt = t.plan.Directory
	}
	var unsaved error
	if t.plan.Directory == "/" { // first, because the volumes can take days
		unsaved = t.saveMetadata(ctx, job)
	}
	t.enter(transferring)
	results, err := t.cluster.BackupAll(ctx, t.plan.Directory, t.repository, t.work)
	t.done = slices.Insert(t.done, 0, transfer.Summary(results))
	err = errors.Join(err, t.checkRestorable(ctx), unsaved)

	unpruned := t.prune(ctx, job)
	if t.repository.HasDefaultRetention(ctx) {
		t.done = append(t.done, "warning: "+phrase.ObjectLock)
	}
	if errors.Is(unpruned, backup.ErrVanished) { // first, because doctor looks for it in a summary of limited length
		return errors.Join(unpruned, err)
	}
	return errors.Join(err, unpruned)
}

func (t *task) checkRestorable(ctx context.Context) error {
	t.enter("it is checking that the repository can be read")
	err := t.repository.CheckReadable(ctx)
	if errors.Is(err, place.ErrArchived) {
		return fmt.Errorf("a restore would fail: %w", err)
	}
	return err
}

func (t *task) prune(ctx context.Context, job backup.Job) error {
	o, err := t.allowed.PruneOptions(t.plan, job)
	if t.plan.Keep != "" && o.Keep == nil {
		t.done = append(t.done, "the retention was not applied, because the runner's allow-list has no "+allowlist.VarMinKeep)
	}
	if t.plan.ExpireDeleted > 0 && o.ExpireDeleted == nil {
		t.done = append(t.done, "the backups of deleted volumes do not expire, because the runner's allow-list has no "+allowlist.VarMinExpiry)
	}
	if err != nil {
		return err
	}
	if o.Keep == nil && o.ExpireDeleted == nil {
		return t.repository.CheckManifests(ctx)
	}
	if err := t.confirm(ctx); err != nil { // the job may have been paused
		return err
	}
	t.enter("it is pruning the repository")
	if o.Keep != nil {
		if err := t.pruneMetadata(ctx, *o.Job, o.Keep); err != nil {
			return fmt.Errorf("prune the copies of the metadata: %w", err)
		}
	}
	pruned, err := t.repository.PruneWith(ctx, o)
	switch {
	case err != nil:
		return fmt.Errorf("prune: %w", err)
	case len(pruned.Touched) > 0:
		return fmt.Errorf("%s damaged, and the next run repairs the data that is still in the volumes: %s", english.Plural(len(pruned.Touched), "backup is", "backups are"), strings.Join(pruned.Touched, ", "))
	}
	t.done = append(t.done, fmt.Sprintf("pruned %s, which freed %s", english.Plural(len(pruned.Deleted), "backup", ""), bytesize.About(pruned.Freed)))
	return nil
}

// Pools converts the arguments NAME and OLD=NEW to [transfer.RestoreAllOptions.Pools].
func Pools(arguments []string) map[string]string {
	pools := make(map[string]string)
	for _, text := range arguments {
		if old, name, mapped := strings.Cut(text, "="); mapped {
			pools[old] = name
		} else {
			pools[""] = text
		}
	}
	return pools
}

// follow never overwrites a volume that was written here. Only an operator's command does.
func (t *task) follow(ctx context.Context) error {
	options := transfer.RestoreAllOptions{From: t.plan.From, Directory: t.plan.Directory, Pools: Pools(t.plan.Pools), Follow: true}
	results, err := t.cluster.RestoreAll(ctx, t.repository, options, t.work)
	t.done = append(t.done, transfer.Summary(results))
	if t.lag = lagOf(results); t.lag != "" {
		t.done = append(t.done, t.lag)
	}
	return err
}

// lagOf describes the volume that is furthest behind its newest backup, or returns "" if none is behind.
func lagOf(results []transfer.Result) string {
	lagging := slices.DeleteFunc(slices.Clone(results), func(r transfer.Result) bool { return !r.Lags })
	if len(lagging) == 0 {
		return ""
	}
	oldest := slices.MinFunc(lagging, func(a, b transfer.Result) int { return a.Time.Compare(b.Time) })
	return fmt.Sprintf("%s stays at its backup of %s, because its newer backups are not part of a complete set of its group", oldest.Volume, oldest.Time.Format(time.RFC3339))
}

// find lists the backups that were made at a path, and those of the volume that has the path now. The list
// does not show clusters, so it has those of other clusters only if this one has made none at that path. Nor does it
// mark bases, so it has those of a volume only if that has no other backup.
func (t *task) find(ctx context.Context) error {
	files, err := ask(ctx, t.cluster.API.ListFile, client.ListFileRequest{User: fsm.Root, File: t.run.File})
	if err != nil && !client.Refused(err, client.NotExist) {
		return err
	}
	all, err := t.repository.List(ctx)
	if _, unreadable := errors.AsType[*backup.ManifestError](err); unreadable {
		t.done = append(t.done, err.Error())
	} else if err != nil {
		return err
	}
	who, err := ask(ctx, t.cluster.API.GetCaller, client.CallerRequest{})
	if err != nil {
		return err
	}
	hasOwn := slices.ContainsFunc(all, func(b backup.Backup) bool { return b.Volume == t.run.File && b.Cluster == who.Cluster })
	hasOrdinary := make(map[string]bool) // by volume ID
	for _, b := range all {
		hasOrdinary[b.ID] = hasOrdinary[b.ID] || !b.IsBase()
	}
	all = slices.DeleteFunc(all, func(b backup.Backup) bool { return b.IsBase() && hasOrdinary[b.ID] })

	var found []client.StoredBackup
	for _, b := range all {
		at := uint64(b.Time.UnixMicro())
		foreign := hasOwn && b.Cluster != "" && b.Cluster != who.Cluster
		continues := func(f client.FileInfo) bool { return f.ID == b.ID || f.Restored != nil && f.Restored.Source == b.ID }
		matches := b.Volume == t.run.File && !foreign || slices.ContainsFunc(files.FileInfos, continues)
		if matches && (t.run.Time == 0 || at < t.run.Time) {
			found = append(found, client.StoredBackup{Source: b.ID, Time: at, Size: b.Size, Data: b.Data(), Doubtful: b.Doubtful})
		}
	}
	slices.SortFunc(found, func(a, b client.StoredBackup) int { return cmp.Compare(b.Time, a.Time) })
	text, err := json.Marshal(found[:min(len(found), fsm.MaxFound)])
	t.found = string(text)
	return err
}

func (t *task) restore(ctx context.Context) error {
	b, err := t.repository.At(ctx, t.run.Source, time.UnixMicro(int64(t.run.Time)))
	if err != nil {
		return err
	}
	// All runners reserve the volume under one name, so that any of them can resume.
	options := transfer.RestoreOptions{Pool: t.run.Poolset, Machine: "the backup runners"}
	var notes []string
	t.cluster.Note = func(text string) { notes = append(notes, text) }
	if _, err := t.cluster.RestoreWith(ctx, b, t.repository, t.run.File, options, t.work); err != nil {
		return err
	}
	t.done = append(t.done, Restored(b, t.run.File, t.run.Poolset))
	t.done = append(t.done, notes...)
	return nil
}

// Restored describes the restore of a backup to a volume in a pool, which is empty for the default.
func Restored(b backup.Backup, volume, pool string) string {
	pool = cmp.Or(pool, fsm.DefaultPool)
	text := fmt.Sprintf("restored %v to %s in pool %s", b, volume, pool)
	if b.Pool != "" && b.Pool != pool {
		text += "; the original was in pool " + b.Pool
	}
	return text
}
