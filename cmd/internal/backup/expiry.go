package backup

import (
	"log/slog"
	"path"
	"slices"
	"time"
)

// findExpired sets p.expired. Only a deletion record makes a volume's last backups expire. A volume that
// is merely absent, or has not been backed up for long, may belong to a lost cluster. Now is the backend's time.
func (p *policy) findExpired(deletions map[string]deletion, now time.Time, log *slog.Logger) {
	p.expired = make(map[*entry]bool)
	for _, volume := range p.manifests.volumes {
		d, recorded := deletions[folderOf(volume[0].object.Name)]
		if !recorded || now.Sub(d.recorded) < *p.ExpireDeleted {
			continue
		}
		if i := slices.IndexFunc(volume, d.precedes); i >= 0 {
			log.Warn("not expiring a deleted volume, because it has a newer backup; remove its backups with localsnap backup delete", "backup", volume[i].Backup)
			continue
		}
		for _, e := range volume {
			p.expired[e] = p.covers(e)
		}
	}
}

// precedes reports whether a backup was taken or uploaded after the deletion. The volume then exists
// after all, for example in a cluster that was restored to an earlier state.
func (d deletion) precedes(e *entry) bool {
	return e.Time.After(d.latest) || e.object.Time.After(d.recorded)
}

// spentDeletions returns the objects of the deletion records whose volumes have no backups left.
func (p *pruner) spentDeletions() (objects []string) {
	for folder := range p.deletions {
		if p.selection.remaining[folder] == nil {
			objects = append(objects, deletionObject(folder))
		}
	}
	return objects
}

// folderOf returns the volume folder in the object name of a manifest.
func folderOf(manifest string) string { return path.Base(path.Dir(manifest)) }
