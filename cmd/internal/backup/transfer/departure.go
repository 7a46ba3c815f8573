package transfer

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"path"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/backup"
)

// A catalog lists only live volumes, but the settings of a deleted volume must last as long as its backups.
// Each manifest therefore has the volume's own settings at that time. A departure adds the facts that only
// the catalog had, and all settings if the manifests are from a version before 0.8.0.

// A departure describes a volume that a run has dropped from its catalog. It is stored as JSON.
type departure struct {
	Volume      volumeEntry
	Directories entries[directoryEntry] // that lead to the volume
	Pools       entries[poolEntry]      // that of the volume

	// Gone is when the run found the volume deleted, or moved out of the catalog's directory. It is zero if
	// the run could not list all volumes of the owner.
	Gone time.Time `json:",omitzero"`

	// Versions before 0.15.0 did not record these.
	Remains bool      `json:",omitempty"` // at the time Gone, the volume was not deleted, but had only left the catalog
	Listed  time.Time `json:",omitzero"`  // the Time of the catalog that has provided the entries
}

// recordDepartures stores a departure for each volume that is in the previous catalog but not in the next one.
func (job *clusterBackup) recordDepartures(ctx context.Context, previous, next *catalog) error {
	stays := make(map[string]bool)
	for _, v := range next.Volumes {
		stays[v.ID] = true
	}
	directories := make(map[string]directoryEntry)
	for _, d := range previous.Directories {
		directories[d.Path] = d
	}

	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(volumesAtOnce)
	for _, v := range previous.Volumes {
		if stays[v.ID] {
			continue
		}
		d := departure{Volume: v, Listed: previous.Time}
		d.Pools = slices.DeleteFunc(slices.Clone(previous.Pools), func(p poolEntry) bool { return p.Name != v.Pool })
		for dir := path.Dir(v.Path); len(dir) > 1; dir = path.Dir(dir) {
			if entry, known := directories[dir]; known {
				d.Directories = append(d.Directories, entry)
			}
		}
		if next.covers(v.Path, v.Owner) {
			d.Gone = job.listed
		}
		group.Go(func() (err error) {
			if !d.Gone.IsZero() {
				d.Remains, err = job.remains(ctx, v)
			}
			if err != nil {
				return fmt.Errorf("the catalog was not updated: check whether %s is deleted: %w", v.Path, err)
			}
			return d.write(ctx, job.to)
		})
	}
	return group.Wait()
}

// remains reports whether the cluster still has a volume, outside the recycle bin.
func (job *clusterBackup) remains(ctx context.Context, v volumeEntry) (bool, error) {
	_, err := job.current(ctx, client.FileInfo{ID: v.ID, File: v.Path})
	switch {
	case errors.Is(err, errDeleted):
		return false, nil
	case client.Refused(err, client.InvalidUser): // it has another owner
		return true, nil
	}
	return err == nil, err
}

func (d departure) write(ctx context.Context, to *backup.Repository) error {
	content, err := encode(d)
	if err == nil {
		err = to.PutDeparture(ctx, d.Volume.ID, content)
	}
	if err != nil {
		return fmt.Errorf("the catalog was not updated: save the settings of the deleted volume %s: %w", d.Volume.Path, err)
	}
	return nil
}

// readDeparture returns the departure of a backup's volume. That is zero if there is no readable one, because
// the data can be restored without it.
func (job *clusterRestore) readDeparture(ctx context.Context, b backup.Backup) (d departure, err error) {
	content, err := job.from.Departure(ctx, b.ID)
	if content == nil && !errors.Is(err, backup.ErrDamaged) {
		return d, err
	}

	if json.Unmarshal(content, &d) != nil || d.Volume.ID != b.ID {
		job.Log.Warn("ignoring the unreadable description of a deleted volume", "volume", b.Volume)
		return departure{}, nil
	}
	for i := range d.Directories {
		d.Directories[i].ownedAt = d.Listed
	}
	return d, nil
}

// entryOf describes a volume as it was at the time of a backup. Last is its latest catalog entry, or zero.
func (c *catalog) entryOf(b backup.Backup, last volumeEntry) volumeEntry {
	var v volumeEntry
	if json.Unmarshal(b.Settings, &v) != nil {
		v = last
		v.implied = last.ID == ""
	}
	v.Path, v.ID, v.Owner, v.Group, v.Source = b.Volume, b.ID, b.User, b.Group, b.Source
	v.ownedAt = b.Time
	v.Protected = v.Protected || last.Protected // an earlier time removes no protection
	v.Parent, v.ParentTime, v.Hidden = last.Parent, last.ParentTime, last.Hidden
	v.Bases = slices.DeleteFunc(slices.Clone(last.Bases), func(base baseEntry) bool { return base.Time.After(b.Time) })

	switch {
	case last.Pool != "": // the volume may have been moved, and its former pool deleted
		v.Pool = last.Pool
	case !c.hasPool(v.Pool):
		v.Pool = defaultPool
	}
	return v
}

func (c *catalog) hasPool(name string) bool {
	return slices.ContainsFunc(c.Pools, func(p poolEntry) bool { return p.Name == name })
}
