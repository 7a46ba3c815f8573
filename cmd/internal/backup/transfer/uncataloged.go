package transfer

import (
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/localsnap/localsnap/cmd/internal/backup"
	"github.com/localsnap/localsnap/internal/quote"
)

// A volume can have backups without being in a catalog: it was backed up on its own, the run that backed
// it up was killed, or the catalog is partial. RestoreAll restores such a volume from what its manifest
// records, or else names it.

// Reasons for leaving a volume out.
const (
	unknownCluster = "it is not in the catalog, and its backup does not record its cluster"
	pathTaken      = "a volume with a newer backup has this path"
)

// addUncataloged adds those volumes to the catalog, and reports the ones that it cannot add. Unreadable is
// set if a backup that is newer than the catalog cannot be read.
func (job *clusterRestore) addUncataloged(ctx context.Context) (unreadable, err error) {
	c := job.catalog
	continued := make(map[string]bool) // IDs of the volumes from which the listed ones were restored
	listed := make(map[string]bool)    // IDs and paths
	for _, v := range c.Volumes {
		continued[v.Source] = true
		listed[v.ID], listed[v.Path] = true, true
	}
	others, damaged, err := job.others(ctx)
	if err != nil {
		return nil, fmt.Errorf("look for volumes that are not in the catalog: %w", err)
	}
	for _, e := range damaged {
		if e.Backup.Time.After(c.Time) {
			unreadable = errors.Join(unreadable, fmt.Errorf("a volume that is newer than the catalog may be missing: %w", e))
		}
	}
	added := make(map[string]bool) // paths
	for _, other := range others {
		b := other.Latest
		deleted := c.outlived(b) || !other.Deleted.IsZero()
		// A standby site names only the deleted volumes of which it has a copy; see arrange.
		worthNaming := !job.Follow && b.Cluster == c.Cluster && !continued[b.ID]
		switch {
		case !job.selects(b), deleted && !worthNaming:
		case deleted:
			d, err := job.readDeparture(ctx, b)
			if err != nil {
				return nil, err
			}
			job.leaveOutDeleted(b, d)
		case b.Cluster == "":
			job.leaveOut(b, Skipped, unknownCluster)
		case b.Cluster != c.Cluster:
			if listed[b.Source] && b.Cluster != job.cluster && b.Time.After(c.Time) {
				job.leaveOut(b, Skipped, "cluster "+b.Cluster+" took this volume over, and has a backup that is newer than the catalog")
			}
		case listed[b.Volume]:
			job.leaveOut(b, Failed, "it is not in the catalog, which has another volume at this path")
		case added[b.Volume]:
			job.leaveOut(b, Skipped, pathTaken)
		default:
			added[b.Volume] = true
			c.Volumes = append(c.Volumes, c.entryOf(b, volumeEntry{}))
		}
	}
	c.addParents()
	return unreadable, nil
}

// others returns the volumes that are not in the catalog. The frequent runs of a standby site do not read the
// manifests of those that are recorded as deleted.
func (job *clusterRestore) others(ctx context.Context) (others []backup.Other, damaged []*backup.ManifestError, err error) {
	if !job.Follow {
		return job.from.Others(ctx, job.catalog.ids())
	}

	latest, damaged, err := job.from.LatestOfOthers(ctx, job.catalog.ids())
	for _, b := range latest {
		others = append(others, backup.Other{Latest: b})
	}
	return others, damaged, err
}

// outlived reports whether the volume of b, which is not in the catalog, was gone when one of its parts was written.
func (c *catalog) outlived(b backup.Backup) bool {
	return slices.ContainsFunc(c.parts, func(part *catalog) bool { return part.covers(b.Volume, b.User) && part.Time.After(b.Time) })
}

// leaveOut reports a backup that is not restored.
func (job *clusterRestore) leaveOut(b backup.Backup, outcome Outcome, why string) {
	job.results.add(Result{Volume: b.Volume, Outcome: outcome, Time: b.Time.UTC(), Note: why + "; " + job.restoreHint(b)}, nil)
}

// restoreHint gives the command that restores a backup to a new volume.
func (job *clusterRestore) restoreHint(b backup.Backup) string {
	return fmt.Sprintf("to restore it: localsnap backup restore %s %s NEW", quote.Argument(job.from.String()), quote.Argument(b.String()))
}

// addParents adds the directories that lead to the catalog's entries, where they are missing.
func (c *catalog) addParents() {
	known := make(map[string]bool)
	for _, d := range c.Directories {
		known[d.Path] = true
	}
	add := func(below, owner string, ownedAt time.Time) {
		for dir := path.Dir(below); len(dir) > 1 && len(dir) < maxPath && !known[dir]; dir = path.Dir(dir) {
			known[dir] = true
			c.Directories = append(c.Directories, directoryEntry{Path: dir, Owner: owner, implied: true, ownedAt: ownedAt})
		}
	}
	for _, d := range c.Directories {
		add(d.Path, d.Owner, d.ownedAt)
	}
	for _, v := range c.Volumes {
		add(v.Path, v.Owner, v.ownedAt)
	}
	slices.SortFunc(c.Directories, func(a, b directoryEntry) int { return strings.Compare(a.Path, b.Path) })
}
