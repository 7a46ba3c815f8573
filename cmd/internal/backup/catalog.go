package backup

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/cmd/internal/backup/place"
)

// catalogs is the top-level folder of catalogs. A catalog describes the volumes of one cluster, or
// of a part of it, and refers to their backups by volume ID. Package transfer defines its content.
// Version 0.2.0 never looks into this folder.
const catalogs = "catalogs"

// maxCatalogs bounds the total content of the catalogs that are read at once, in bytes.
const maxCatalogs = 4 * maxContent

// ErrNoBackup means that the repository does not have the requested backup.
var ErrNoBackup = errors.New("no backup found")

var errMisdated = errors.New("is dated in the future")

// PutCatalog atomically replaces the catalog of a cluster, given by its UUID, for one scope.
func (r *Repository) PutCatalog(ctx context.Context, cluster, scope string, content []byte) error {
	if err := uuid.Validate(cluster); err != nil {
		return fmt.Errorf("cluster ID %q: %w", cluster, err)
	}
	if len(content) > maxContent {
		return fmt.Errorf("the catalog has %d MiB, and the limit is %d: back up the directories separately", len(content)>>20, maxContent>>20)
	}
	return r.put(ctx, r.catalogObject(cluster, scope), content)
}

func (r *Repository) catalogObject(cluster, scope string) string {
	return path.Join(catalogs, cluster, r.key.name([]byte("catalog " + scope))[:folderLength])
}

// catalogCluster parses the object name of a catalog.
func catalogCluster(object string) (cluster string, ok bool) {
	parts := strings.Split(object, "/")
	if len(parts) != 3 || parts[0] != catalogs {
		return "", false
	}
	return parts[1], uuid.Validate(parts[1]) == nil && isFolder(parts[2])
}

// Catalog returns the content that PutCatalog has stored, or nil if there is none. It reads it by name.
func (r *Repository) Catalog(ctx context.Context, cluster, scope string) ([]byte, error) {
	content, err := r.getConfirmed(ctx, r.catalogObject(cluster, scope))
	if errors.Is(err, place.ErrNotExist) {
		return nil, nil
	}
	return content, err
}

// Catalogs returns the contents of a cluster's catalogs, or of all catalogs if cluster is empty. It
// fails if one is unreadable, because the others may be outdated.
func (r *Repository) Catalogs(ctx context.Context, cluster string) (contents [][]byte, err error) {
	found, err := r.backend.List(ctx, catalogs)
	if err != nil {
		return nil, err
	}
	total := 0
	for _, o := range found {
		if of, isCatalog := catalogCluster(o.Name); !isCatalog || cluster != "" && of != cluster {
			continue
		}
		content, err := r.getConfirmed(ctx, o.Name)
		if errors.Is(err, place.ErrNotExist) {
			continue
		}
		if err != nil {
			return nil, err
		}
		total += len(content)
		if total > maxCatalogs {
			return nil, fmt.Errorf("together they exceed %d MiB: select one cluster with --from, or remove outdated files from %s/", maxCatalogs>>20, catalogs)
		}
		contents = append(contents, content)
	}
	return contents, nil
}

// EachReadableCatalog calls visit with the content of each catalog. It warns of those that are damaged, that the
// credentials cannot read, or that visit rejects.
func (r *Repository) EachReadableCatalog(ctx context.Context, visit func(content []byte) error) error {
	found, err := r.backend.List(ctx, catalogs)
	if err != nil {
		return err
	}

	for _, o := range found {
		if _, isCatalog := catalogCluster(o.Name); !isCatalog {
			continue
		}
		content, err := r.getConfirmed(ctx, o.Name)
		switch {
		case err == nil:
			err = visit(content)
		case errors.Is(err, place.ErrNotExist):
			continue
		case !errors.Is(err, ErrDamaged) && !errors.Is(err, place.ErrDenied):
			return err
		}
		if err != nil {
			r.log.Warn("ignoring an unreadable catalog, and the purges of users that only it records", "file", o.Name, "err", err)
		}
	}
	return nil
}

// Until returns a view of the repository in which Latest and LatestInSet ignore the backups after t.
func (r *Repository) Until(t time.Time) *Repository {
	view := *r
	view.until = t
	return &view
}

// Latest returns the latest backup of the volume with an ID, or [ErrNoBackup]. Like
// [Repository.Find] it never substitutes an older backup for an unreadable or lost one, and it returns a base only if
// the volume has no other backup.
func (r *Repository) Latest(ctx context.Context, id string) (Backup, error) {
	all, err := r.recordedEntries(ctx, id)
	if err != nil {
		return Backup{}, err
	}
	return r.latestOf(ctx, all)
}

// latestOf implements Latest for the entries of a volume, which are sorted by time.
func (r *Repository) latestOf(ctx context.Context, entries []*entry) (Backup, error) {
	all := slices.Clone(entries)
	if !r.until.IsZero() {
		all = slices.DeleteFunc(all, func(e *entry) bool { return e.Time.After(r.until) })
	}

	var newestBase Backup
	for len(all) > 0 {
		latest, err := latestEntry(all)
		if err != nil {
			return Backup{}, err
		}
		b, err := r.loadEntry(ctx, latest)
		if errors.Is(err, ErrDamaged) {
			return Backup{}, r.explainUnreadable(ctx, err, all[:slices.Index(all, latest)])
		}
		if err != nil || !b.IsBase() {
			return b, err
		}
		if !newestBase.IsBase() {
			newestBase = b
		}
		all = slices.DeleteFunc(all, func(e *entry) bool { return e == latest })
	}
	if !newestBase.IsBase() {
		return Backup{}, ErrNoBackup
	}
	return newestBase, nil
}

// loadEntry reads the manifest of an entry, unless that is lost.
func (r *Repository) loadEntry(ctx context.Context, e *entry) (Backup, error) {
	if e.err != nil {
		return Backup{}, e.err
	}
	return r.load(ctx, e.object.Name)
}

// explainUnreadable adds the newest readable one of the older backups to the error of a backup.
func (r *Repository) explainUnreadable(ctx context.Context, damage error, older []*entry) error {
	for _, e := range slices.Backward(older) {
		if b, err := r.loadEntry(ctx, e); err == nil {
			return withOlder(damage, b)
		}
	}
	return damage
}

// latestEntry returns the latest of a volume's entries, which are sorted by time. It passes over misdated ones.
func latestEntry(all []*entry) (*entry, error) {
	markMisdated(all, time.Now())
	latest := all[len(all)-1]
	for _, e := range all {
		if !e.misdated {
			latest = e
		}
	}
	for _, e := range all {
		if e.misdated && !latest.misdated && e.object.Time.After(latest.object.Time) {
			return nil, fmt.Errorf("cannot determine the latest backup: %s %w; check the clocks, or remove it with localsnap backup delete", e.object.Name, errMisdated)
		}
	}
	return latest, nil
}

// LatestOfOthers returns, newest first, the latest backup of each volume that is neither among the given
// IDs nor recorded as deleted. It also returns an error for each such volume whose latest backup cannot be
// determined or read. Of that error's Backup, only Time is set.
func (r *Repository) LatestOfOthers(ctx context.Context, ids []string) (latest []Backup, unreadable []*ManifestError, err error) {
	others, unreadable, err := r.others(ctx, ids, false)
	for _, other := range others {
		latest = append(latest, other.Latest)
	}
	return latest, unreadable, err
}

// Other is a volume that [Repository.Others] has found.
type Other struct {
	Latest  Backup
	Deleted time.Time // when its deletion was recorded, by the backend's clock; zero if it was not
}

// Others is like [Repository.LatestOfOthers], but includes the volumes that are recorded as deleted.
func (r *Repository) Others(ctx context.Context, ids []string) ([]Other, []*ManifestError, error) {
	return r.others(ctx, ids, true)
}

func (r *Repository) others(ctx context.Context, ids []string, withDeleted bool) (others []Other, unreadable []*ManifestError, err error) {
	volumes, err := r.listOthers(ctx, ids)
	if err != nil {
		return nil, nil, err
	}
	deletions, err := r.readDeletions(ctx)
	if err != nil {
		return nil, nil, err
	}

	var mu sync.Mutex
	err = inParallel(ctx, slices.Collect(maps.Keys(volumes)), func(ctx context.Context, folder string) error {
		all := volumes[folder]
		newest := all[len(all)-1].Time
		var deletedAt time.Time
		if d := deletions[folder]; !newest.After(d.latest) {
			if !withDeleted {
				return nil
			}
			deletedAt = d.recorded
		}
		b, err := r.latestOf(ctx, all)
		mu.Lock()
		defer mu.Unlock()
		switch {
		case err == nil:
			others = append(others, Other{b, deletedAt})
		case errors.Is(err, ErrDamaged) || errors.Is(err, place.ErrDenied) || errors.Is(err, errMisdated):
			unreadable = append(unreadable, &ManifestError{Backup{Time: newest}, err})
		case !errors.Is(err, place.ErrNotExist):
			return err
		}
		return nil
	})
	slices.SortFunc(others, func(a, b Other) int { return b.Latest.Time.Compare(a.Latest.Time) })
	return others, unreadable, err
}

// listOthers returns the entries of the volumes that are not among ids, by folder and oldest first. It includes lost
// manifests only if the volume has no others. Those name the volume, whose restore then finds the loss.
func (r *Repository) listOthers(ctx context.Context, ids []string) (map[string][]*entry, error) {
	found, err := r.backend.List(ctx, backups)
	if err != nil {
		return nil, err
	}
	unlisted, err := r.listReceipts(ctx, ledger)
	if err != nil {
		return nil, err
	}

	volumes := make(map[string][]*entry)
	for _, e := range entriesOf(found) {
		folder := folderOf(e.object.Name)
		volumes[folder] = append(volumes[folder], e)
		delete(unlisted, folder)
	}
	for _, id := range ids {
		delete(volumes, r.folder(id))
		delete(unlisted, r.folder(id))
	}

	lost, err := r.findLost(ctx, unlisted, nil)
	for folder, entries := range lost {
		volumes[folder] = sortByTime(entries)
	}
	return volumes, err
}

// At returns the backup that the volume with an ID has for an exact time, or [ErrNoBackup].
func (r *Repository) At(ctx context.Context, id string, t time.Time) (Backup, error) {
	b, err := r.load(ctx, r.object(backups, Backup{ID: id, Time: t}))
	if errors.Is(err, place.ErrNotExist) {
		err = ErrNoBackup
	}
	return b, err
}
