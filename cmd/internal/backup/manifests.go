package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/localsnap/localsnap/cmd/internal/backup/place"
)

// clockTolerance is how far a backup's time may be ahead of other clocks before it is distrusted.
// S3 allows the same skew.
const clockTolerance = 15 * time.Minute

// manifests holds the contents of backups/ or unfinished/, or a batch of them (batch.go).
type manifests struct {
	volumes [][]*entry     // one slice per volume, oldest first
	strays  []place.Object // files that are not named like a manifest
}

// entry is one listed manifest.
type entry struct {
	// If err is set, only Time is known, from the object's name. Volume, ID and User are then
	// copied from another backup in the same folder, if there is one.
	Backup
	object   place.Object
	err      error // why the manifest is unreadable
	misdated bool  // Time came from a clock that was ahead
}

// ManifestError reports a backup whose manifest is listed but cannot be read.
type ManifestError struct {
	// Backup identifies the backup well enough for [Repository.Delete]. Its Volume is empty if no
	// other backup of that volume is readable.
	Backup Backup
	Err    error
}

func (e *ManifestError) Error() string {
	if e.Backup.Volume == "" {
		return fmt.Sprintf("cannot read a backup of an unknown volume: %v", e.Err)
	}
	return fmt.Sprintf("cannot read backup %v: %v", e.Backup, e.Err)
}

func (e *ManifestError) Unwrap() error { return e.Err }

func isFolder(name string) bool { return len(name) == folderLength && isHex(name) }

// manifestTime parses an object name of the form TOP/VOLUME/TIME.
func manifestTime(object string) (t time.Time, ok bool) {
	parts := strings.Split(object, "/")
	if len(parts) != 3 || !isFolder(parts[1]) {
		return t, false
	}
	t, err := time.Parse(objectLayout, parts[2])
	return t, err == nil
}

// entriesOf returns the manifests in a volume's listing, unread and oldest first.
func entriesOf(listed []place.Object) (all []*entry) {
	for _, o := range listed {
		if t, ok := manifestTime(o.Name); ok {
			all = append(all, &entry{Backup: Backup{Time: t}, object: o})
		}
	}
	slices.SortFunc(all, func(a, b *entry) int { return a.Time.Compare(b.Time) })
	return all
}

// readManifests reads all manifests under top. Unreadable manifests are part of the result; an error
// means that the backend failed.
func (r *Repository) readManifests(ctx context.Context, top string) (*manifests, error) {
	found, err := r.backend.List(ctx, top)
	if err != nil {
		return nil, err
	}
	return r.loadManifests(ctx, top, found)
}

// loadManifests is readManifests for a part of the listing. That has all or none of a volume's manifests.
func (r *Repository) loadManifests(ctx context.Context, top string, found []place.Object) (*manifests, error) {
	slices.SortFunc(found, func(a, b place.Object) int { return strings.Compare(a.Name, b.Name) })
	m := new(manifests)
	var entries []*entry
	for _, o := range found {
		if t, ok := manifestTime(o.Name); ok {
			entries = append(entries, &entry{Backup: Backup{Time: t}, object: o})
		} else if path.Dir(o.Name) == top && isFolder(path.Base(o.Name)) {
			// Probably a symbolic link. Listings do not follow it, so it hides backups.
			m.volumes = append(m.volumes, []*entry{{object: o, err: fmt.Errorf("%s %w: it is not a directory", o.Name, ErrDamaged)}})
		} else {
			m.strays = append(m.strays, o)
		}
	}
	err := inParallel(ctx, entries, func(ctx context.Context, e *entry) error {
		b, err := r.load(ctx, e.object.Name)
		switch {
		case err == nil:
			e.Backup = b
			if b.promoted.After(e.object.Time) { // it counts as uploaded when the explicit backup ran
				e.object.Time = b.promoted
			}
		case isDamage(err) || errors.Is(err, place.ErrDenied):
			e.err = err
		default:
			return err
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	// load has confirmed with a second listing that these were deleted.
	entries = slices.DeleteFunc(entries, func(e *entry) bool { return errors.Is(e.err, place.ErrNotExist) })
	for len(entries) > 0 {
		n := 1
		for n < len(entries) && path.Dir(entries[n].object.Name) == path.Dir(entries[0].object.Name) {
			n++
		}
		identifyUnreadable(entries[:n])
		markMisdated(entries[:n], time.Now())
		markDoubtful(entries[:n])
		m.volumes, entries = append(m.volumes, entries[:n]), entries[n:]
	}
	return m, nil
}

// identifyUnreadable names each unreadable backup of a volume after the preceding readable one, or
// else the first readable one.
func identifyUnreadable(volume []*entry) {
	i := slices.IndexFunc(volume, func(e *entry) bool { return e.err == nil })
	if i < 0 {
		return
	}
	known := volume[i]
	for _, e := range volume {
		if e.err == nil {
			known = e
		} else {
			e.Volume, e.ID, e.User = known.Volume, known.ID, known.User
		}
	}
}

// markMisdated finds the backups of a volume that are dated in the future. After that date has passed,
// a backup is still recognized if its date is later than its upload, and a backup with a plausible
// but earlier date was uploaded after it. The upload time alone is not enough, because the backend's
// clock may be the one that is wrong.
func markMisdated(volume []*entry, now time.Time) {
	ahead := func(e *entry) bool { return e.Time.Sub(e.object.Time) > clockTolerance }
	var lastUpload time.Time // of the plausible backups with an earlier date
	for _, e := range volume {
		e.misdated = e.Time.Sub(now) > clockTolerance || ahead(e) && lastUpload.After(e.object.Time)
		if !ahead(e) && !e.IsBase() && e.object.Time.After(lastUpload) {
			lastUpload = e.object.Time
		}
	}
}

// entries returns all entries, sorted by volume path, volume ID and time.
func (m *manifests) entries() []*entry {
	return slices.SortedStableFunc(slices.Values(slices.Concat(m.volumes...)), func(a, b *entry) int {
		return cmp.Or(cmp.Compare(a.Volume, b.Volume), cmp.Compare(a.ID, b.ID), a.Time.Compare(b.Time))
	})
}

// backups returns the readable backups in the order of entries.
func (m *manifests) backups() (all []Backup) {
	for _, e := range m.entries() {
		if e.err == nil {
			all = append(all, e.Backup)
		}
	}
	return all
}

// err returns a ManifestError for each unreadable manifest, joined.
func (m *manifests) err() error {
	var errs []error
	for _, e := range m.entries() {
		if e.err != nil {
			errs = append(errs, &ManifestError{e.Backup, e.err})
		}
	}
	return errors.Join(errs...)
}

func (r *Repository) warnMisdated(entries []*entry) {
	for _, e := range entries {
		if e.misdated {
			r.log.Warn("backup is dated in the future, so it does not count as the latest and is never pruned; check the clocks, or remove it with localsnap backup delete",
				"backup", e.Backup)
		}
	}
}

// List returns all backups, sorted by volume and time. If some manifests are unreadable, it returns
// the other backups together with a [ManifestError] for each.
func (r *Repository) List(ctx context.Context) ([]Backup, error) {
	m, err := r.readManifests(ctx, backups)
	if err != nil {
		return nil, err
	}
	r.warnMisdated(m.entries())
	return m.backups(), m.err()
}
