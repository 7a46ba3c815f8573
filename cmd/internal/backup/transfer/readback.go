package transfer

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/localsnap/localsnap/cmd/internal/backup"
)

// A new backup checks a share of its own pieces. But a restore of the catalog also needs older backups: the bases, the
// latest backup of a volume that the run has skipped or failed to save, and the last complete set of a group. A run
// reads back the pieces of those backups that have become due since the previous catalog.

// readBacks tracks how far a run has read back each volume's older backups.
type readBacks struct {
	since map[string]time.Time // by volume ID: the time at which the previous run's share has ended

	mu         sync.Mutex
	failures   []error
	unfinished map[string]bool // IDs of the volumes whose share the next run must repeat
}

// newReadBacks continues from the previous catalog, which may be nil.
func newReadBacks(previous *catalog) *readBacks {
	r := &readBacks{since: make(map[string]time.Time), unfinished: make(map[string]bool)}
	if previous == nil {
		return r
	}

	for _, v := range previous.Volumes {
		r.since[v.ID] = previous.Time
		if !v.UnreadSince.IsZero() {
			r.since[v.ID] = v.UnreadSince
		}
	}
	return r
}

// add records the result of reading back a volume's backups.
func (r *readBacks) add(v volumeEntry, err error) {
	if err == nil {
		return
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	if errors.Is(err, backup.ErrDamaged) {
		r.failures = append(r.failures, fmt.Errorf("a restore of %s needs data that this run could not repair: %w; localsnap backup verify lists all damaged backups", v.Path, err))
		return
	}
	r.failures = append(r.failures, fmt.Errorf("cannot check the earlier backups of %s: %w", v.Path, err))
	r.unfinished[v.ID] = true
}

// end enters the unfinished shares in the new catalog, and returns the first failure.
func (r *readBacks) end(c *catalog) error {
	for i, v := range c.Volumes {
		if r.unfinished[v.ID] {
			c.Volumes[i].UnreadSince = r.since[v.ID]
		}
	}

	switch len(r.failures) {
	case 0:
		return nil
	case 1:
		return r.failures[0]
	}
	return fmt.Errorf("%d checks of earlier backups failed; the first: %w", len(r.failures), r.failures[0])
}

// backUpAndReadBack backs up one volume or one group, and reads back its older backups. It reads the bases first,
// because their backups then repair the damage that it has recorded.
func (job *clusterBackup) backUpAndReadBack(ctx context.Context, entries []volumeEntry) error {
	var suspects []volumeEntry
	for _, v := range entries {
		if err := job.readBackBases(ctx, v); errors.Is(err, backup.ErrDamaged) {
			job.Log.Warn("the backup of a snapshot has a missing or corrupt file; uploading its data again", "volume", v.Path, "err", err)
			suspects = append(suspects, v)
		} else {
			job.readBacks.add(v, err)
		}
	}

	complete, err := job.backUp(ctx, entries)
	if err != nil {
		return err
	}

	for _, v := range suspects {
		job.readBacks.add(v, job.readBackBases(ctx, v))
	}
	if !complete {
		for _, v := range entries {
			job.readBacks.add(v, job.readBackLatest(ctx, v))
		}
	}
	return ctx.Err()
}

// readBackBases reads back all bases of a volume, even if some are damaged.
func (job *clusterBackup) readBackBases(ctx context.Context, v volumeEntry) (damage error) {
	for _, base := range v.Bases {
		err := job.readBack(ctx, v, func(ctx context.Context, id string) (backup.Backup, error) { return job.to.At(ctx, id, base.Time) })
		if errors.Is(err, backup.ErrDamaged) {
			damage = err
		} else if err != nil {
			return err
		}
	}
	return damage
}

// readBackLatest reads back the backups from which a restore would take the content of a volume.
func (job *clusterBackup) readBackLatest(ctx context.Context, v volumeEntry) error {
	err := job.readBack(ctx, v, job.to.Latest)
	if err != nil || v.Group == "" {
		return err
	}
	return job.readBack(ctx, v, job.to.LatestInSet)
}

// readBack reads back the backup of a volume that find returns, if there is one.
func (job *clusterBackup) readBack(ctx context.Context, v volumeEntry, find func(ctx context.Context, id string) (backup.Backup, error)) error {
	since := job.readBacks.since[v.ID]
	if !job.work.HasDuePieces(since) {
		return nil
	}

	b, err := find(ctx, v.ID)
	if err == nil {
		err = job.to.ReadBack(ctx, b, since, job.work)
	}
	if errors.Is(err, backup.ErrNoBackup) || errors.Is(err, backup.ErrDeleted) {
		return nil
	}
	return err
}
