package backup

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"path"
	"slices"
	"sync"
	"time"

	"github.com/localsnap/localsnap/cmd/internal/backup/place"
)

// A manifest is lost if the ledger records it, no listing has it, and it was not deleted on purpose. A restore treats
// a lost manifest like a corrupt one, because it would otherwise take older data without a word.
//
// The ledger is only evidence here. If it is missing or unreadable, the restore goes by the listing.

// lostError returns the error of a backup whose manifest has vanished.
func lostError(manifest string) error {
	return fmt.Errorf("%s %w: it has vanished, and no deletion is recorded; bring the file back, or accept its loss with localsnap backup prune REPOSITORY --accept-vanished",
		manifest, ErrDamaged)
}

// checkNotLost returns an ErrDamaged if a manifest that a listing has omitted is lost. Other errors mean that ctx has ended.
func (r *Repository) checkNotLost(ctx context.Context, manifest string) error {
	err := r.checkDeleted(ctx, manifest)
	switch {
	case errors.Is(err, ErrVanished):
		return lostError(manifest)
	case !errors.Is(err, errListing):
		return r.ignoreLedger(ctx, err)
	}

	again, _ := r.backend.List(ctx, path.Dir(manifest))
	if publishedSince := slices.ContainsFunc(again, func(o place.Object) bool { return o.Name == manifest }); publishedSince {
		return nil
	}
	return fmt.Errorf("the listing of its backups %w: %w", ErrDamaged, err)
}

// ignoreLedger logs an error of the ledger. It fails only if ctx has ended.
func (r *Repository) ignoreLedger(ctx context.Context, err error) error {
	if err == nil || errors.Is(err, place.ErrNotExist) {
		return nil
	}
	if ctx.Err() == nil {
		r.log.Warn("cannot check whether a newer backup is lost", "err", err)
	}
	return ctx.Err()
}

// findLost returns an entry for each lost manifest among the recorded ones, by folder.
func (r *Repository) findLost(ctx context.Context, recorded, listed manifestSet) (map[string][]*entry, error) {
	var unlisted []*entry
	for folder, all := range recorded {
		for _, s := range all.without(listed[folder]) {
			t := time.UnixMicro(int64(s)).UTC()
			if time.Until(t) <= clockTolerance { // a misdated backup is never the latest
				unlisted = append(unlisted, &entry{Backup: Backup{Time: t}, object: place.Object{Name: s.manifest(folder), Time: t}})
			}
		}
	}

	var mu sync.Mutex
	lost := make(map[string][]*entry)
	err := inParallel(ctx, unlisted, func(ctx context.Context, e *entry) error {
		if e.err = r.checkNotLost(ctx, e.object.Name); !errors.Is(e.err, ErrDamaged) {
			return e.err
		}
		mu.Lock()
		defer mu.Unlock()
		folder := folderOf(e.object.Name)
		lost[folder] = append(lost[folder], e)
		return nil
	})
	return lost, err
}

// listReceipts lists the receipts below a folder of the ledger. It fails only if ctx has ended.
func (r *Repository) listReceipts(ctx context.Context, below string) (manifestSet, error) {
	receipts := make(manifestSet)
	err := place.Scan(ctx, r.backend, below, func(o place.Object) { receipts.add(o.Name) })
	return receipts, r.ignoreLedger(ctx, err)
}

// setOf returns the manifests of some entries.
func setOf(entries []*entry) manifestSet {
	set := make(manifestSet)
	for _, e := range entries {
		set.add(e.object.Name)
	}
	return set
}

func sortByTime(entries []*entry) []*entry {
	slices.SortStableFunc(entries, func(a, b *entry) int { return a.Time.Compare(b.Time) })
	return entries
}

// recordedEntries returns the manifests of the volume with an ID, unread and oldest first. They include the lost ones.
func (r *Repository) recordedEntries(ctx context.Context, id string) ([]*entry, error) {
	found, err := r.listVolume(ctx, id)
	if err != nil {
		return nil, err
	}
	listed, folder := entriesOf(found), r.folder(id)

	recorded, err := r.listReceipts(ctx, path.Join(ledger, folder))
	if err != nil {
		return nil, err
	}
	page, err := r.readPage(ctx, folder)
	if err := r.ignoreLedger(ctx, err); err != nil {
		return nil, err
	}
	recorded[folder] = recorded[folder].with(page...)

	lost, err := r.findLost(ctx, recorded, setOf(listed))
	return sortByTime(append(listed, lost[folder]...)), err
}

// addLost adds the lost manifests of all volumes to m.
func (r *Repository) addLost(ctx context.Context, m *manifests) error {
	a, err := r.readLedger(ctx)
	if err != nil {
		return r.ignoreLedger(ctx, err)
	}
	recorded := make(manifestSet)
	for folder := range a.folders {
		recorded[folder] = a.pages[folder].with(a.receipts[folder]...)
	}
	lost, err := r.findLost(ctx, recorded, setOf(slices.Concat(m.volumes...)))
	if err != nil {
		return err
	}

	for i, volume := range m.volumes {
		if folder := folderOf(volume[0].object.Name); lost[folder] != nil {
			m.volumes[i] = sortByTime(slices.Concat(volume, lost[folder]))
			identifyUnreadable(m.volumes[i])
			delete(lost, folder)
		}
	}
	m.volumes = slices.AppendSeq(m.volumes, maps.Values(lost))
	return nil
}

// A VolumeName says which volume has a path.
type VolumeName struct {
	Volume   string // the path
	ID, User string
}

// Knowing returns a view of the repository in which Find attributes the unreadable backups of a volume to its path,
// even if nothing in the repository names that volume.
func (r *Repository) Knowing(v VolumeName) *Repository {
	view := *r
	view.known = v
	return &view
}

// nameUnreadable finds the paths of the unreadable backups in m. Without its path, the only backup of a new volume
// could not keep Find from selecting an earlier volume that had the same path.
func (r *Repository) nameUnreadable(ctx context.Context, m *manifests) error {
	cataloged := sync.OnceValue(func() map[string]VolumeName { return r.catalogedNames(ctx) })
	for _, e := range slices.Concat(m.volumes...) {
		if e.err == nil || e.Time.IsZero() {
			continue
		}

		name, found := r.nameInReceipt(ctx, e.object.Name)
		if !found && e.Volume == "" {
			name, found = cataloged()[folderOf(e.object.Name)]
		}
		if !found || name.Volume == e.Volume {
			continue
		}
		if e.Volume != "" { // the volume was renamed, and List shows the backup under its former path
			e = new(*e)
			m.volumes = append(m.volumes, []*entry{e})
		}
		e.Volume, e.ID, e.User = name.Volume, name.ID, name.User
	}
	return ctx.Err()
}

// nameInReceipt returns the volume that the receipt of a manifest names. Versions before 0.15.0 named none.
func (r *Repository) nameInReceipt(ctx context.Context, manifest string) (name VolumeName, found bool) {
	text, err := r.get(ctx, receiptObject(manifest))
	found = err == nil && json.Unmarshal(bytes.TrimPrefix(text, []byte(receiptText)), &name) == nil
	return name, found && r.folder(name.ID) == folderOf(manifest)
}

// catalogedNames returns the volumes of the readable catalogs and that of [Repository.Knowing], by folder.
func (r *Repository) catalogedNames(ctx context.Context) map[string]VolumeName {
	names := make(map[string]VolumeName)
	err := r.EachReadableCatalog(ctx, func(content []byte) error {
		return eachCataloged(content, func(v catalogedVolume) { names[r.folder(v.ID)] = VolumeName{v.Path, v.ID, v.Owner} })
	})
	if err != nil {
		r.log.Warn("cannot look up the volume of an unreadable backup", "err", err)
	}

	if r.known.ID != "" {
		names[r.folder(r.known.ID)] = r.known
	}
	return names
}

// withOlder adds the backup that is left to the error of a newer one.
func withOlder(err error, older Backup) error {
	return fmt.Errorf("%w; the latest backup that is left is %v", err, older)
}
