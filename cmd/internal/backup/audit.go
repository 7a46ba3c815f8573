package backup

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/cmd/internal/backup/place"
	"github.com/localsnap/localsnap/internal/phrase"
)

// ErrVanished means that manifests are missing although no deletion is recorded, or that the repository's
// record of its manifests is lost. See [PruneOptions.AcceptVanished].
var ErrVanished = errors.New(phrase.Vanished)

// errListing means that a listing has omitted an object that can be read by name.
var errListing = errors.New("the storage returns incomplete listings: check it and any cache in front of it, and try again")

// vanishedError returns an ErrVanished with its evidence, the possible causes and the next step.
func vanishedError(evidence string) error {
	return fmt.Errorf("%w: %s. The storage may be incomplete or not fully mounted, or a person or an older localsnap (before 0.8.0) may have deleted them. "+
		"Bring the files back, or accept their loss with localsnap backup prune REPOSITORY --accept-vanished", ErrVanished, evidence)
}

// vanishedFiles returns an ErrVanished for some objects, or nil if there are none.
func vanishedFiles(objects []string) error {
	if len(objects) == 0 {
		return nil
	}
	return vanishedError(fmt.Sprintf("%s missing or unreadable, such as %s", english.Plural(len(objects), "recorded file is", "recorded files are"), objects[0]))
}

// An audit holds the whole ledger (ledger.go), to compare it with a listing of the manifests. The ledger must be
// read before that listing, or a concurrent backup would seem to be missing from the listing.
type audit struct {
	r        *Repository
	hasIndex bool
	index    []string
	folders  map[string]bool // of the index, and of the listed pages and receipts
	pages    manifestSet     // the readable ones
	receipts manifestSet     // the listed ones
	lost     []string        // objects of the ledger that are corrupt or missing
}

// readLedger reads the ledger by name. It also lists it, to find the entries of interrupted backups.
func (r *Repository) readLedger(ctx context.Context) (a *audit, err error) {
	a = &audit{r: r, folders: make(map[string]bool), pages: make(manifestSet), receipts: make(manifestSet)}
	a.index, err = r.readIndex(ctx)
	switch {
	case err == nil:
		a.hasIndex = true
	case errors.Is(err, ErrDamaged):
		a.lost = append(a.lost, ledgerIndex)
	case !errors.Is(err, place.ErrNotExist):
		return nil, err
	}
	for _, folder := range a.index {
		a.folders[folder] = true
	}

	err = place.Scan(ctx, r.backend, ledger, func(o place.Object) {
		if folder := folderOf(o.Name); isFolder(folder) {
			a.folders[folder] = true
			a.receipts.add(o.Name)
		}
	})
	if err != nil {
		return nil, err
	}
	return a, a.readPages(ctx)
}

func (a *audit) readPages(ctx context.Context) error {
	var mu sync.Mutex
	return inParallel(ctx, slices.Collect(maps.Keys(a.folders)), func(ctx context.Context, folder string) error {
		page, err := a.r.readPage(ctx, folder)
		_, indexed := slices.BinarySearch(a.index, folder)

		mu.Lock()
		defer mu.Unlock()
		switch {
		case err == nil:
			a.pages[folder] = page
		case !isDamage(err):
			return err
		case indexed:
			a.lost = append(a.lost, pageObject(folder))
		}
		return nil
	})
}

// findVanished returns the recorded manifests that are neither listed nor deleted on purpose, in sorted order.
func (a *audit) findVanished(ctx context.Context, listed manifestSet) (vanished []string, err error) {
	var unlisted []string
	for folder := range a.folders {
		recorded := a.pages[folder].with(a.receipts[folder]...)
		for _, s := range recorded.without(listed[folder]) {
			unlisted = append(unlisted, s.manifest(folder))
		}
	}

	var mu sync.Mutex
	err = inParallel(ctx, unlisted, func(ctx context.Context, manifest string) error {
		err := a.r.checkDeleted(ctx, manifest)
		if !errors.Is(err, ErrVanished) {
			return err
		}
		mu.Lock()
		defer mu.Unlock()
		vanished = append(vanished, manifest)
		return nil
	})
	slices.Sort(vanished)
	return vanished, err
}

// checkDeleted returns nil if a manifest that is not listed was deleted on purpose. It requests the manifest
// before the receipt, because a concurrent deletion removes them in the opposite order.
func (r *Repository) checkDeleted(ctx context.Context, manifest string) error {
	present, err := r.exists(ctx, manifest)
	if err != nil {
		return err
	}
	if present {
		return fmt.Errorf("%s exists but is not listed, so %w", manifest, errListing)
	}

	_, err = r.getConfirmed(ctx, receiptObject(manifest))
	switch {
	case errors.Is(err, place.ErrNotExist):
		return nil
	case err == nil, errors.Is(err, ErrDamaged):
		return vanishedFiles([]string{manifest})
	}
	return err
}

// CheckDeleted returns an error if a backup that a listing has omitted still exists, or has vanished. Only the
// ID and Time of b matter.
func (r *Repository) CheckDeleted(ctx context.Context, b Backup) error {
	return r.checkDeleted(ctx, r.object(backups, b))
}

// CheckManifests returns [ErrVanished] if recorded manifests are missing. It needs only read access.
func (r *Repository) CheckManifests(ctx context.Context) error {
	a, err := r.readLedger(ctx)
	if err != nil {
		return err
	}
	listed, err := r.listManifests(ctx)
	if err != nil {
		return err
	}
	vanished, err := a.findVanished(ctx, listed)
	if err != nil {
		return err
	}
	return vanishedFiles(append(vanished, a.lost...))
}

// rewrite makes the ledger record exactly the manifests that remain after a prune.
func (a *audit) rewrite(ctx context.Context, l pruneLock, remaining manifestSet) error {
	folders := slices.Sorted(maps.Keys(remaining))
	err := inParallel(ctx, folders, func(ctx context.Context, folder string) error {
		page := remaining[folder]
		err := a.r.addReceipts(ctx, folder, page.without(a.receipts[folder]))
		if err != nil || slices.Equal(page, a.pages[folder]) {
			return err
		}
		return l.during(ctx, func(ctx context.Context) error { return writeLedgerObject(ctx, a.r, pageObject(folder), page) })
	})
	if err != nil {
		return err
	}

	if !a.hasIndex || !slices.Equal(folders, a.index) {
		err := l.during(ctx, func(ctx context.Context) error { return writeLedgerObject(ctx, a.r, ledgerIndex, folders) })
		if err != nil {
			return err
		}
	}

	emptied := slices.DeleteFunc(slices.Collect(maps.Keys(a.folders)), func(folder string) bool { return remaining[folder] != nil })
	return inParallel(ctx, emptied, func(ctx context.Context, folder string) error {
		return l.during(ctx, func(ctx context.Context) error { return a.r.backend.Delete(ctx, pageObject(folder)) })
	})
}

// checkListing fails unless the ledger confirms that the prune has seen all manifests.
func (p *pruner) checkListing(ctx context.Context, seen manifestSet) (err error) {
	if p.vanished, err = p.audit.findVanished(ctx, seen); err != nil {
		return err
	}

	p.done.Vanished = slices.Concat(p.vanished, p.audit.lost)
	if p.AcceptVanished {
		return nil
	}
	return vanishedFiles(p.done.Vanished)
}

// blind reports whether the prune has seen no manifest, and has no ledger to confirm that there is none.
func (p *pruner) blind() bool {
	return len(p.selection.seen) == 0 && !p.audit.hasIndex && !p.AcceptVanished
}

// updateLedger records the outcome of a prune. It follows the sweep, which frees the space that it needs.
func (p *pruner) updateLedger(ctx context.Context, l pruneLock) error {
	err := inParallel(ctx, p.vanished, func(ctx context.Context, manifest string) error {
		return p.r.backend.Delete(ctx, receiptObject(manifest))
	})
	if err != nil {
		return err
	}

	err = p.audit.rewrite(ctx, l, p.selection.remaining)
	if errors.Is(err, place.ErrFull) {
		p.r.log.Warn("cannot update the record of the manifests; the next prune retries", "err", err)
		return nil
	}
	return err
}
