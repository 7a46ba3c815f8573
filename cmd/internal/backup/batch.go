package backup

import (
	"context"
	"maps"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/localsnap/localsnap/cmd/internal/backup/place"
)

// A prune or a check reads the manifests in batches, so that it never holds those of all volumes.

// batchSize is the number of manifests at which a batch stops taking unrelated volumes.
const batchSize = 64

// eachBatch calls visit for all manifests under backups/, a few volumes at a time. A batch has all backups
// of its volumes, and all backups of their sets. The last one has the stray files.
func (r *Repository) eachBatch(ctx context.Context, visit func(*manifests)) error {
	l := listing{folders: make(map[string][]listedManifest), others: make(map[string]place.Object)}
	if err := place.Scan(ctx, r.backend, backups, l.add); err != nil {
		return err
	}
	for left := slices.Sorted(maps.Keys(l.folders)); len(left) > 0; {
		var found []place.Object
		for ; len(left) > 0 && len(found) < batchSize; left = left[1:] {
			found = append(found, l.take(left[0])...)
		}
		batch := new(manifests)
		for len(found) > 0 {
			m, err := r.loadManifests(ctx, backups, found)
			if err != nil {
				return err
			}
			batch.volumes = append(batch.volumes, m.volumes...)
			found = nil
			for id := range m.members() {
				found = append(found, l.take(r.folder(id))...)
			}
		}
		visit(batch)
	}
	last, err := r.loadManifests(ctx, backups, slices.Collect(maps.Values(l.others)))
	if err != nil {
		return err
	}
	visit(last)
	return nil
}

// members returns the IDs of the volumes that the sets of some manifests include.
func (m *manifests) members() map[string]bool {
	ids := make(map[string]bool)
	for _, e := range slices.Concat(m.volumes...) {
		for _, id := range e.Members {
			ids[id] = true
		}
	}
	return ids
}

// listing is a compact listing of backups/.
type listing struct {
	folders map[string][]listedManifest
	others  map[string]place.Object // files that are not named exactly like a manifest, by name
}

// listedManifest holds the time in a manifest's name and the time of its upload, in Unix microseconds.
type listedManifest struct{ time, uploaded int64 }

func (m listedManifest) object(folder string) place.Object {
	name := path.Join(backups, folder, time.UnixMicro(m.time).UTC().Format(objectLayout))
	return place.Object{Name: name, Time: time.UnixMicro(m.uploaded)}
}

func (l listing) add(o place.Object) {
	t, ok := manifestTime(o.Name)
	folder, m := folderOf(o.Name), listedManifest{t.UnixMicro(), o.Time.UnixMicro()}
	if !ok || m.object(folder).Name != o.Name {
		l.others[o.Name] = o
		return
	}
	l.folders[strings.Clone(folder)] = append(l.folders[folder], m)
}

// take removes a folder from the listing, and returns each of its manifests once.
func (l listing) take(folder string) []place.Object {
	found := make(map[int64]place.Object)
	for _, m := range l.folders[folder] {
		found[m.time] = m.object(folder)
	}
	delete(l.folders, folder)
	return slices.Collect(maps.Values(found))
}
