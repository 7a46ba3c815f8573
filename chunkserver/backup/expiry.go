package backup

import (
	"context"
	"path"
	"slices"
	"time"
)

// findExpired sets p.deletions and p.expired. Only a deletion record makes a volume's last backups
// expire. A volume that is merely absent, or has not been backed up for long, may belong to a lost cluster.
// Now is the backend's time; if it is zero, nothing expires.
func (p *pruner) findExpired(ctx context.Context, now time.Time) (err error) {
	p.expired = make(map[*entry]bool)
	if p.ExpireDeleted == nil || now.IsZero() {
		return nil
	}
	if p.deletions, err = p.r.readDeletions(ctx); err != nil {
		return err
	}
	for _, volume := range p.manifests.volumes {
		d, recorded := p.deletions[folderOf(volume[0].object.Name)]
		if !recorded || now.Sub(d.recorded) < *p.ExpireDeleted {
			continue
		}
		if i := slices.IndexFunc(volume, d.precedes); i >= 0 {
			p.r.log.Warn("not expiring a deleted volume, because it has a newer backup; remove its backups with localsnap backup delete", "backup", volume[i].Backup)
			continue
		}
		for _, e := range volume {
			p.expired[e] = p.covers(e)
		}
	}
	return nil
}

// precedes reports whether a backup was taken or uploaded after the deletion. The volume then exists
// after all, for example in a cluster that was restored to an earlier state.
func (d deletion) precedes(e *entry) bool {
	return e.Time.After(d.latest) || e.object.Time.After(d.recorded)
}

// spentDeletions returns the objects of the deletion records whose volumes have no backups left.
func (p *pruner) spentDeletions() (objects []string) {
	inUse := make(map[string]bool)
	for manifest := range p.remaining {
		inUse[folderOf(manifest)] = true
	}
	for folder := range p.deletions {
		if !inUse[folder] {
			objects = append(objects, deletionObject(folder))
		}
	}
	return objects
}

// folderOf returns the volume folder in the object name of a manifest.
func folderOf(manifest string) string { return path.Base(path.Dir(manifest)) }
