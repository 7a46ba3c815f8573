package backup

import (
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/backup/place"
)

// catalogs is the top-level folder of catalogs. A catalog describes the volumes of one cluster, or
// of a part of it, and refers to their backups by volume ID. Package transfer defines its content.
// Version 0.2.0 never looks into this folder.
const catalogs = "catalogs"

// ErrNoBackup means that the repository does not have the requested backup.
var ErrNoBackup = errors.New("no backup found")

// PutCatalog atomically replaces the catalog of a cluster, given by its UUID, for one scope.
func (r *Repository) PutCatalog(ctx context.Context, cluster, scope string, content []byte) error {
	if err := uuid.Validate(cluster); err != nil {
		return fmt.Errorf("cluster ID %q: %w", cluster, err)
	}
	if len(content) > maxContent {
		return fmt.Errorf("the catalog has %d MiB, and the limit is %d: back up the directories separately", len(content)>>20, maxContent>>20)
	}
	return r.put(ctx, path.Join(catalogs, cluster, r.key.name([]byte("catalog " + scope))[:folderLength]), content)
}

// Catalogs returns the contents of a cluster's catalogs, or of all catalogs if cluster is empty. It
// fails if one is unreadable, because the others may be outdated.
func (r *Repository) Catalogs(ctx context.Context, cluster string) (contents [][]byte, err error) {
	found, err := r.backend.List(ctx, catalogs)
	if err != nil {
		return nil, err
	}
	for _, o := range found {
		parts := strings.Split(o.Name, "/")
		if len(parts) != 3 || uuid.Validate(parts[1]) != nil || !isFolder(parts[2]) || cluster != "" && parts[1] != cluster {
			continue
		}
		content, err := r.getConfirmed(ctx, o.Name)
		if errors.Is(err, place.ErrNotExist) {
			continue
		}
		if err != nil {
			return nil, err
		}
		contents = append(contents, content)
	}
	return contents, nil
}

// Latest returns the latest backup of the volume with an ID, or [ErrNoBackup]. Like
// [Repository.Find] it never substitutes an older backup, but it reads only one manifest.
func (r *Repository) Latest(ctx context.Context, id string) (Backup, error) {
	found, err := r.backend.List(ctx, path.Join(backups, r.folder(id)))
	if err != nil {
		return Backup{}, err
	}
	var all []*entry
	for _, o := range found {
		if t, ok := manifestTime(o.Name); ok {
			all = append(all, &entry{Backup: Backup{Time: t}, object: o})
		}
	}
	if len(all) == 0 {
		return Backup{}, ErrNoBackup
	}
	slices.SortFunc(all, func(a, b *entry) int { return a.Time.Compare(b.Time) })
	markMisdated(all, time.Now())
	latest := all[len(all)-1]
	for _, e := range all {
		if !e.misdated {
			latest = e
		}
	}
	for _, e := range all {
		if e.misdated && !latest.misdated && e.object.Time.After(latest.object.Time) {
			return Backup{}, fmt.Errorf("cannot determine the latest backup: %s is dated in the future; check the clocks, or remove it with localsnap backup delete", e.object.Name)
		}
	}
	return r.load(ctx, latest.object.Name)
}

// At returns the backup that the volume with an ID has for an exact time, or [ErrNoBackup].
func (r *Repository) At(ctx context.Context, id string, t time.Time) (Backup, error) {
	b, err := r.load(ctx, r.object(backups, Backup{ID: id, Time: t}))
	if errors.Is(err, place.ErrNotExist) {
		err = ErrNoBackup
	}
	return b, err
}
