package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"

	"golang.org/x/sync/errgroup"
)

// Target is a volume that receives the content of a backup. Its methods are called concurrently.
type Target interface {
	// WriteAt writes p at off.
	WriteAt(ctx context.Context, p []byte, off int64) error
	// Written returns the allocated ranges in [off, off+n), in order and exact to 4 KiB. They hold
	// the data of an earlier, interrupted Restore of the same backup.
	Written(ctx context.Context, off, n int64) ([]Range, error)
}

// DamageError is returned by [Repository.Restore] after it has restored everything except the
// ranges whose pieces are corrupt or missing. It matches [ErrDamaged].
type DamageError struct {
	Backup Backup
	// Missing holds the ranges that were not restored, sorted and merged. A damaged block list
	// accounts for its entire GiB, although parts of that may have been zeros.
	Missing []Range
	// Err is the error from reading one of the pieces.
	Err error
}

// Bytes returns the total length of the missing ranges.
func (e *DamageError) Bytes() (n int64) {
	for _, r := range e.Missing {
		n += r.Length
	}
	return n
}

func (e *DamageError) Error() string {
	return fmt.Sprintf("backup %v %v: %d bytes cannot be restored (%v)", e.Backup, ErrDamaged, e.Bytes(), e.Err)
}

func (e *DamageError) Unwrap() []error { return []error{ErrDamaged, e.Err} }

// Restore writes a backup to a volume of the same size. The volume must be empty, except for data
// from an interrupted Restore of the same backup, which is not written again. The caller should
// hold a [Pin].
//
// Restore skips damaged pieces, records them for the next backup to repair, and returns a
// [DamageError] at the end.
func (r *Repository) Restore(ctx context.Context, b Backup, to Target, w *Work) error {
	defer w.begin(b.Volume)()
	w.planVolume(b.ID, int(b.Data()))
	job := &restoration{r: r, to: to, size: int64(b.Size), work: w, damaged: make(map[string]error)}
	group, inner := errgroup.WithContext(ctx)
	group.SetLimit(regionsAtOnce)
	for region, l := range b.lists {
		if inner.Err() != nil {
			break
		}
		group.Go(func() error {
			if err := job.region(inner, region, l); err != nil {
				return fmt.Errorf("%v, GiB %d: %w", b, region, err)
			}
			return nil
		})
	}
	if err := errors.Join(group.Wait(), ctx.Err()); err != nil {
		return err
	}
	return job.damage(ctx, b)
}

// damage records the pieces of b that were skipped and returns a DamageError, or nil if there are none.
func (job *restoration) damage(ctx context.Context, b Backup) error {
	if len(job.damaged) == 0 {
		return nil
	}
	if err := job.r.checkExists(ctx, b); err != nil { // without a pin, Prune may have removed the pieces
		return err
	}
	job.r.recordDamage(ctx, []Backup{b}, func(Backup) []string { return slices.Collect(maps.Keys(job.damaged)) })
	return &DamageError{Backup: b, Missing: mergeRanges(job.missing), Err: firstError(job.damaged)}
}

// restoration holds the state of one call to Restore.
type restoration struct {
	r    *Repository
	to   Target
	size int64 // of the target, in bytes
	work *Work

	mu      sync.Mutex       // guards the fields below
	damaged map[string]error // by piece
	missing []Range
}

// region restores the blocks of one block list.
func (job *restoration) region(ctx context.Context, region int, l list) error {
	needed, err := job.r.list(ctx, region, l.name)
	if isDamage(err) {
		job.skip(region, stored{name: l.name, runs: []run{{count: regionBlocks}}}, err)
		job.work.did(l.blocks*blockSize, 0)
		return nil
	}
	if err != nil {
		return err
	}
	off := int64(region) * regionSize
	written, err := job.to.Written(ctx, off, min(regionSize, job.size-off))
	if err != nil {
		return err
	}
	total := blocksIn(needed)
	needed = slices.DeleteFunc(needed, func(p stored) bool {
		return !slices.ContainsFunc(p.runs, func(one run) bool { return !covers(written, region, one) })
	})
	job.work.did((total-blocksIn(needed))*blockSize, 0)
	return job.write(ctx, region, needed)
}

// write restores the runs of some pieces of a region.
func (job *restoration) write(ctx context.Context, region int, pieces []stored) error {
	return job.r.eachInSlot(ctx, len(pieces), func(ctx context.Context, i int) error {
		size := blocksIn(pieces[i:i+1]) * blockSize
		if err := job.work.wait(ctx, size); err != nil {
			return err
		}
		if err := job.piece(ctx, region, pieces[i]); err != nil {
			return err
		}
		job.work.did(size, 0)
		return nil
	})
}

// skip notes that the runs of a damaged piece are not restored.
func (job *restoration) skip(region int, p stored, cause error) {
	job.mu.Lock()
	defer job.mu.Unlock()
	job.damaged[p.name] = cause
	for _, one := range p.runs {
		off := int64(region)*regionSize + int64(one.at)*blockSize
		job.missing = append(job.missing, Range{off, min(int64(one.count)*blockSize, job.size-off)})
	}
}

// mergeRanges sorts disjoint ranges and joins adjacent ones.
func mergeRanges(ranges []Range) (merged []Range) {
	slices.SortFunc(ranges, func(a, b Range) int { return cmp.Compare(a.Offset, b.Offset) })
	for _, r := range ranges {
		if last := len(merged) - 1; last >= 0 && merged[last].Offset+merged[last].Length == r.Offset {
			merged[last].Length += r.Length
		} else {
			merged = append(merged, r)
		}
	}
	return merged
}

// covers reports whether one of the written ranges contains the entire run.
func covers(written []Range, region int, one run) bool {
	off := int64(region)*regionSize + int64(one.at)*blockSize
	i, _ := slices.BinarySearchFunc(written, off, func(r Range, off int64) int {
		if r.Offset+r.Length <= off {
			return -1
		}
		return 1
	})
	return i < len(written) && written[i].Offset <= off && written[i].Offset+written[i].Length >= off+int64(one.count)*blockSize
}

// piece reads one piece and writes its runs to the target.
func (job *restoration) piece(ctx context.Context, region int, p stored) error {
	content, err := job.r.piece(ctx, p.name)
	if err == nil {
		err = p.checkLength(content)
	}
	if isDamage(err) {
		job.skip(region, p, err)
		return nil
	}
	if err != nil {
		return err
	}
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(readsAtOnce)
	for _, one := range p.runs {
		group.Go(func() error {
			return job.to.WriteAt(ctx, content[one.from*blockSize:][:one.count*blockSize], int64(region)*regionSize+int64(one.at)*blockSize)
		})
	}
	return group.Wait()
}
