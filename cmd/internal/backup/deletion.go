package backup

import (
	"context"
	"encoding/json"
	"errors"
	"path"
	"sync"
	"time"

	"github.com/localsnap/localsnap/cmd/internal/backup/place"
)

// deleted is the top-level folder of deletion records. Each says that a cluster has deleted a volume
// permanently, which lets Prune expire the volume's backups. Volume IDs are unique across clusters, so
// only the cluster that made the backups can report their volume as deleted.
const deleted = "deleted"

// deletionRecord is the JSON content of a deletion record.
type deletionRecord struct {
	Cluster string
	ID      string    // of the volume
	Latest  time.Time // of the volume's newest backup when the record was written
}

// deletion is a deletion record as Prune uses it.
type deletion struct {
	recorded time.Time // by the backend's clock
	latest   time.Time // see deletionRecord
}

func deletionObject(folder string) string { return path.Join(deleted, folder) }

// RecordDeletions records that a cluster has deleted the volumes with these IDs permanently. It
// ignores volumes without backups, and leaves a record unchanged unless a newer backup has voided it.
func (r *Repository) RecordDeletions(ctx context.Context, cluster string, ids []string) error {
	if len(ids) == 0 {
		return nil
	}
	latest := make(map[string]time.Time) // by folder
	err := place.Scan(ctx, r.backend, backups, func(o place.Object) {
		folder := folderOf(o.Name)
		if t, ok := manifestTime(o.Name); ok && t.After(latest[folder]) {
			latest[folder] = t
		}
	})
	if err != nil {
		return err
	}
	recorded, err := r.readDeletions(ctx)
	if err != nil {
		return err
	}
	return inParallel(ctx, ids, func(ctx context.Context, id string) error {
		folder := r.folder(id)
		if !latest[folder].After(recorded[folder].latest) {
			return nil
		}
		text, err := json.Marshal(deletionRecord{cluster, id, latest[folder]})
		if err != nil {
			return err
		}
		return r.put(ctx, deletionObject(folder), text)
	})
}

// readDeletions returns the deletion records by folder. It ignores those that are unreadable or
// belong to another folder, which can only keep backups from expiring.
func (r *Repository) readDeletions(ctx context.Context) (map[string]deletion, error) {
	found, err := r.backend.List(ctx, deleted)
	if err != nil {
		return nil, err
	}
	var mu sync.Mutex
	all := make(map[string]deletion)
	err = inParallel(ctx, found, func(ctx context.Context, o place.Object) error {
		folder := path.Base(o.Name)
		if !isFolder(folder) || o.Name != deletionObject(folder) {
			return nil
		}
		d, readable, err := r.readDeletion(ctx, folder)
		if !readable {
			return err
		}
		mu.Lock()
		defer mu.Unlock()
		all[folder] = deletion{recorded: o.Time, latest: d.Latest}
		return nil
	})
	return all, err
}

// readDeletion reads the deletion record of a folder. It fails only if the backend does.
func (r *Repository) readDeletion(ctx context.Context, folder string) (d deletionRecord, readable bool, err error) {
	text, err := r.get(ctx, deletionObject(folder))
	switch {
	case errors.Is(err, place.ErrNotExist):
		return d, false, nil
	case err != nil && !isDamage(err) && !errors.Is(err, place.ErrDenied):
		return d, false, err
	case err != nil || json.Unmarshal(text, &d) != nil || r.folder(d.ID) != folder:
		r.log.Warn("ignoring an unreadable deletion record", "object", deletionObject(folder), "err", err)
		return d, false, nil
	}
	return d, true, nil
}

// IsDeleted reports whether a volume is recorded as deleted permanently, given its latest backup.
func (r *Repository) IsDeleted(ctx context.Context, latest Backup) (bool, error) {
	d, readable, err := r.readDeletion(ctx, r.folder(latest.ID))
	return readable && !latest.Time.After(d.Latest), err
}
