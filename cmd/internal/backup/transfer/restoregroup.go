package transfer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/backup"
)

// RestoreAll applies the latest complete set to the members of a group, in two phases. Each member first
// stages its update, and stays incomplete. The last one to finish then commits all updates with one
// request. Until then, a failover discards them like any interrupted update.

// groupRestore holds the state of the restore of one group.
type groupRestore struct {
	entries []volumeEntry

	plan    sync.Once     // sets the next three fields
	set     backup.Backup // of any member; zero if there is no complete set
	err     error         // why the set is unknown
	blocked error         // why one member of the set cannot be updated

	mu   sync.Mutex
	done []*volumeRestore // the members that have finished the first phase; guarded by mu
}

// groups returns the groups of the catalog.
func (c *catalog) groups() map[groupKey]*groupRestore {
	groups := make(map[groupKey]*groupRestore)
	for _, v := range c.Volumes {
		if v.Group == "" {
			continue
		}
		if groups[v.group()] == nil {
			groups[v.group()] = new(groupRestore)
		}
		g := groups[v.group()]
		g.entries = append(g.entries, v)
	}
	return groups
}

// includes reports whether the group's set has a backup of a volume.
func (g *groupRestore) includes(v volumeEntry) bool {
	return g != nil && slices.Contains(g.set.Members, v.ID)
}

// planGroup selects the set of a group, and checks that all its volumes can be updated.
func (job *clusterRestore) planGroup(ctx context.Context, g *groupRestore) {
	for _, v := range g.entries {
		if g.includes(v) {
			continue
		}
		b, err := job.from.LatestInSet(ctx, v.ID)
		if err == nil && b.Time.After(g.set.Time) {
			g.set = b
		} else if err != nil && !errors.Is(err, backup.ErrNoBackup) {
			g.err = fmt.Errorf("%s of its group: %w", v.Path, err)
		}
	}
	if len(g.set.Members) > 0 {
		g.err = nil // only the volume that caused it fails
	}
	if job.rewinds() { // which updates no volume
		return
	}
	for _, v := range g.entries {
		r := &volumeRestore{clusterRestore: job, entry: v, latest: g.set}
		if !g.includes(v) || r.lookUp(ctx) != nil || r.file.ID == "" || r.inServiceAndCurrent() || r.frozen() {
			continue
		}
		if _, err := r.needsSaving(ctx); err != nil {
			g.blocked = fmt.Errorf("it stays as it is, because %s of its group cannot be updated: %w", r.file.File, err)
			return
		}
	}
}

// choose sets r.latest to the backup that the volume is to have.
func (r *volumeRestore) choose(ctx context.Context) (err error) {
	g := r.group
	if g != nil {
		g.plan.Do(func() { r.planGroup(ctx, g) })
		if g.err != nil {
			return g.err
		}
	}
	newest, err := r.from.Latest(ctx, r.entry.ID)
	r.latest = newest
	switch {
	case g.includes(r.entry) && (err != nil || !newest.Time.Equal(g.set.Time)):
		unreadable := err
		if r.latest, err = r.from.At(ctx, r.entry.ID, g.set.Time); err != nil {
			err = cmp.Or(unreadable, err) // which names the backup that is left
		}
	case g == nil && err == nil && len(newest.Members) > 0: // it was grouped after the catalog was written
		if b, inSet := r.from.LatestInSet(ctx, r.entry.ID); !errors.Is(inSet, backup.ErrNoBackup) {
			r.latest, err = b, inSet
		}
	}
	if err != nil {
		return err
	}
	if r.lags = newest.Time.After(r.latest.Time); r.lags {
		r.notes = append(r.notes, "its newer backups are not part of a complete set of its group")
	}
	if g.includes(r.entry) && len(g.set.Members) > len(g.entries) {
		r.notes = append(r.notes, "other volumes of its set are deleted, or outside the restored directory")
	}
	return nil
}

// endGroupMember records the end of a member's first phase. The last member ends the restore of the
// group, and reports the results of all.
func (job *clusterRestore) endGroupMember(ctx context.Context, r *volumeRestore) {
	g := r.group
	g.mu.Lock()
	g.done = append(g.done, r)
	last := len(g.done) == len(g.entries)
	g.mu.Unlock()
	if !last {
		return
	}
	staged, err := job.commitGroup(ctx, g)
	for _, r := range staged {
		r.err = err
		if err == nil {
			r.err = r.lookUp(ctx)
		}
		if r.err == nil {
			r.err = r.finish(ctx)
		}
	}
	someSkipped := slices.ContainsFunc(g.done, func(r *volumeRestore) bool { return r.outcome == Skipped })
	for _, r := range g.done {
		applied := r.err == nil && r.outcome != Skipped
		if applied && someSkipped {
			r.notes = append(r.notes, "other volumes of its group keep their present content, so it may not match them")
		}
		if applied && !g.includes(r.entry) && len(g.entries) > 1 {
			r.err = fmt.Errorf("it has its backup of %s, but no complete set of group %s includes it, so it may not match the other volumes: check the application's data",
				timeText(r.latest.Time), r.entry.Group)
		}
		job.results.add(r.result(), r.err)
	}
}

// commitGroup completes the staged updates of a group, and returns their volumes. If a member of the
// set has failed, it does that only in a first restore, which has no earlier set to lose.
func (job *clusterRestore) commitGroup(ctx context.Context, g *groupRestore) (staged []*volumeRestore, err error) {
	request := client.CommitStagedRequest{User: job.User}
	for _, r := range g.done {
		if r.err == nil && r.outcome != Skipped && r.staged() {
			staged, request.Snapshot = append(staged, r), append(request.Snapshot, r.file.Restored.Staged)
		}
	}
	if len(staged) == 0 {
		return nil, nil
	}
	failed := slices.IndexFunc(g.done, func(r *volumeRestore) bool { return r.err != nil && g.includes(r.entry) })
	updated := slices.ContainsFunc(g.done, func(r *volumeRestore) bool { return r.before.Restored != nil && r.before.Restored.Snapshot != "" })
	if failed >= 0 && updated && !job.rewinds() {
		return staged, fmt.Errorf("its update waits for %s of its group, which has failed: repeat the command, or return to the last complete set with localsnap backup failover",
			g.done[failed].entry.Path)
	}
	return staged, send(ctx, job.Cluster, job.API.CommitStaged, request)
}

// staged reports whether the volume's update awaits those of its group.
func (r *volumeRestore) staged() bool {
	return r.file.Mark != "" && r.file.Restored != nil && r.file.Restored.Staged != ""
}

// regroup moves a volume to the group of its source. It drops the volume's schedule first, because that
// may differ from the group's.
func (job *clusterRestore) regroup(ctx context.Context, v volumeEntry, f client.FileInfo) error {
	if err := job.ungroup(ctx, f); err != nil || v.Group == "" {
		return err
	}
	if err := send(ctx, job.Cluster, job.API.RemoveSchedule, client.RemoveScheduleRequest{User: job.User, File: f.File}); err != nil {
		return err
	}
	return send(ctx, job.Cluster, job.API.GroupFile, client.GroupFileRequest{User: job.User, File: f.File, Group: v.Group})
}

func (job *clusterRestore) ungroup(ctx context.Context, f client.FileInfo) error {
	if f.Group == "" {
		return nil
	}
	return send(ctx, job.Cluster, job.API.GroupFile, client.GroupFileRequest{User: job.User, File: f.File})
}
