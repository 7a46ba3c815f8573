package backup

import (
	"cmp"
	"context"
	"math"
	"path"
	"slices"
	"time"

	"github.com/localsnap/localsnap/cmd/internal/backup/place"
)

// A new backup uploads only the blocks in which it differs from an existing one, its reference. Any reference gives
// the right result, but only a similar one keeps the upload small. If each of a volume's clones were compared with the
// volume's latest backup, each would upload again all blocks that the volume has changed since.

// A Relative is another volume whose content at some time resembles that of a clone.
type Relative struct {
	ID   string
	Time time.Time
}

// A Clone is a [Source] that knows more about its relatives than Origins reports.
type Clone interface {
	// Relatives returns the volumes of Origins, each with the time of the snapshot that was cloned. It may also return a
	// few siblings, which are other volumes of its family, the most promising first.
	Relatives(ctx context.Context) (origins, siblings []Relative, err error)
}

// reference returns the backup to which b is incremental: b itself if it exists, the volume's usable backup that is
// nearest in time, or else a backup of a relative. It returns the zero Backup if there is none.
func (r *Repository) reference(ctx context.Context, b Backup, listed []place.Object, from Source) (found Backup, exists bool, err error) {
	own := r.object(backups, b)
	if slices.ContainsFunc(listed, func(o place.Object) bool { return o.Name == own }) {
		if found, err = r.load(ctx, own); !isDamage(err) {
			return found, err == nil, err
		}
	}

	if found, err = r.nearest(ctx, listed, b.Time, from); err != nil || found.ID != "" {
		return found, false, err
	}
	found, err = r.referenceOfClone(ctx, b, from)
	return found, false, err
}

// closeShare is the inverse of the fraction of a reference's data by which a backup may differ from it, without a
// search for a better one.
const closeShare = 256

// referenceOfClone returns the backup of the closest ancestor that is nearest to the time of the cloning, or a
// sibling's backup if that differs less from b.
func (r *Repository) referenceOfClone(ctx context.Context, b Backup, from Source) (Backup, error) {
	origins, siblings, err := relatives(ctx, b, from)
	if err != nil {
		return Backup{}, err
	}
	best, err := r.firstUsable(ctx, origins, from)
	if err != nil || len(siblings) == 0 {
		return best, err
	}

	// If a snapshot was deleted meanwhile, its distance is unknown, and another backup serves.
	least, err := distance(ctx, b, best, from)
	if err != nil {
		least = math.MaxInt64
	}
	for _, sibling := range siblings {
		if uint64(least) <= best.Data()/closeShare {
			break
		}
		other, err := r.firstUsable(ctx, []Relative{sibling}, from)
		if err != nil {
			return Backup{}, err
		}
		if other.ID == "" {
			continue
		}
		if bytes, err := distance(ctx, b, other, from); err == nil && bytes < least {
			best, least = other, bytes
		}
	}
	return best, ctx.Err()
}

func relatives(ctx context.Context, b Backup, from Source) (origins, siblings []Relative, err error) {
	if clone, ok := from.(Clone); ok {
		return clone.Relatives(ctx)
	}

	ids, err := from.Origins(ctx)
	for _, id := range ids {
		origins = append(origins, Relative{ID: id, Time: b.Time})
	}
	return origins, nil, err
}

// firstUsable returns the nearest usable backup of the first relative that has one.
func (r *Repository) firstUsable(ctx context.Context, relatives []Relative, from Source) (Backup, error) {
	for _, relative := range relatives {
		listed, err := r.listVolume(ctx, relative.ID)
		if err != nil {
			return Backup{}, err
		}
		if found, err := r.nearest(ctx, listed, relative.Time, from); err != nil || found.ID != "" {
			return found, err
		}
	}
	return Backup{}, nil
}

// distance returns the number of bytes in which b may differ from a reference.
func distance(ctx context.Context, b, reference Backup, from Source) (bytes int64, err error) {
	const step = regionsPerQuery * regionSize
	for off, size := int64(0), int64(b.Size); off < size; off += step {
		ranges, err := from.Changed(ctx, reference.Snapshot, off, min(step, size-off))
		if err != nil {
			return 0, err
		}
		for _, changed := range ranges {
			bytes += changed.Length
		}
	}
	return bytes, nil
}

// Has reports whether the repository lists a backup of the volume with an ID. It reads no manifest.
func (r *Repository) Has(ctx context.Context, id string) (bool, error) {
	listed, err := r.listVolume(ctx, id)
	return len(entriesOf(listed)) > 0, err
}

// listVolume lists the folder of a volume's manifests.
func (r *Repository) listVolume(ctx context.Context, id string) ([]place.Object, error) {
	return r.backend.List(ctx, path.Join(backups, r.folder(id)))
}

// nearest returns the usable backup in a volume's listing whose time is nearest to t. A backup is usable if the
// source can compare against its snapshot, and if it is not doubtful.
func (r *Repository) nearest(ctx context.Context, listed []place.Object, t time.Time, from Source) (Backup, error) {
	candidates := entriesOf(listed)
	if len(candidates) == 0 {
		return Backup{}, nil
	}
	newest := candidates[len(candidates)-1]
	if err := r.loadCandidate(ctx, newest); err != nil {
		return Backup{}, err
	}

	candidates = slices.DeleteFunc(candidates, func(e *entry) bool { return e.Time.Before(newest.Healed.Truncate(time.Microsecond)) })
	slices.SortStableFunc(candidates, func(a, b *entry) int { return cmp.Compare(a.Time.Sub(t).Abs(), b.Time.Sub(t).Abs()) })
	for _, e := range candidates {
		if e != newest {
			if err := r.loadCandidate(ctx, e); err != nil {
				return Backup{}, err
			}
		}
		if e.err != nil {
			continue
		}
		if known, err := from.Knows(ctx, e.Snapshot); known || err != nil {
			return e.Backup, err
		}
		e.lists = nil // or the loop would hold all manifests
	}

	r.log.Warn("no earlier backup can serve as the base: the latest one or its snapshot was deleted", "repository", r, "backups", len(candidates))
	return Backup{}, nil
}

// loadCandidate reads the manifest of e. It sets e.err if that is damaged, and fails only if the backend does.
func (r *Repository) loadCandidate(ctx context.Context, e *entry) error {
	b, err := r.load(ctx, e.object.Name)
	switch {
	case isDamage(err):
		r.log.Warn("skipping an unreadable backup as the base", "err", err)
		e.err = err
	case err != nil:
		return err
	default:
		e.Backup = b
	}
	return nil
}
