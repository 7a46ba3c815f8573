package backup

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/localsnap/localsnap/cmd/internal/backup/place"
)

// A stored piece can decay without a change of its name or size, and every later backup would inherit it. So a
// comparison (compare.go) also downloads the pieces in its share, and uploads a damaged one again from the volume.
// A restore also needs backups that no new one succeeds, such as bases. ReadBack downloads their pieces.

// ReadBack downloads the pieces of b that have become due between since and w.Began, unless the run already knows
// them to be intact. If some are corrupt or missing, it returns an error that matches [ErrDamaged]. It records those
// pieces, so that Create or CreateBase repairs b if its snapshot still exists.
func (r *Repository) ReadBack(ctx context.Context, b Backup, since time.Time, w *Work) error {
	job := &readBack{r: r, work: w, due: piecesDue(since, w.Began, w.CheckPeriod), damaged: make(map[string]error)}
	if !job.due.exist() {
		return nil
	}
	defer w.begin(b.Volume)()

	group, inner := errgroup.WithContext(ctx)
	group.SetLimit(regionsAtOnce)
	for region, l := range b.lists {
		if inner.Err() != nil {
			break
		}
		group.Go(func() error { return job.region(inner, region, l.name) })
	}
	if err := errors.Join(group.Wait(), ctx.Err()); err != nil || len(job.damaged) == 0 {
		return err
	}

	if err := r.checkExists(ctx, b); err != nil { // a prune may have removed the pieces
		return err
	}
	r.recordDamage(ctx, []Backup{b}, func(Backup) []string { return slices.Collect(maps.Keys(job.damaged)) })
	return fmt.Errorf("backup %v %w: %w", b, ErrDamaged, firstError(job.damaged))
}

// HasDuePieces reports whether ReadBack can have anything to download.
func (w *Work) HasDuePieces(since time.Time) bool {
	return piecesDue(since, w.Began, w.CheckPeriod).exist()
}

// readBack holds the state of one call to ReadBack.
type readBack struct {
	r    *Repository
	work *Work
	due  duePieces

	mu      sync.Mutex
	damaged map[string]error // by piece; guarded by mu
}

// region downloads a block list, and those of its pieces that are due.
func (job *readBack) region(ctx context.Context, region int, list string) error {
	pieces, err := job.r.sharedList(ctx, region, list, job.work)
	if err != nil {
		return job.tolerate(list, err)
	}

	known := job.work.findings()
	pieces = slices.DeleteFunc(slices.Clone(pieces), func(p stored) bool { return !job.due.has(p.name) || known.isIntact(p.name) })
	for _, p := range pieces {
		job.work.plan(p.total * blockSize)
	}

	return job.r.eachInSlot(ctx, len(pieces), func(ctx context.Context, i int) error {
		name, size := pieces[i].name, pieces[i].total*blockSize
		_, err := job.r.blockSums(ctx, name, size, job.work)
		job.work.did(size, 0)
		return job.tolerate(name, err)
	})
}

// tolerate returns the error of a download, unless the piece is damaged or archived. It collects the damaged pieces.
func (job *readBack) tolerate(piece string, err error) error {
	if job.r.warnOfArchived(err, job.work) {
		return nil
	}
	if !isDamage(err) {
		return err
	}

	job.mu.Lock()
	defer job.mu.Unlock()
	job.damaged[piece] = err
	return nil
}

// verifyStored returns an error that satisfies isDamage if a piece of size bytes is corrupt or missing.
func (c *creation) verifyStored(ctx context.Context, piece string, size int) error {
	if c.work.findings().isIntact(piece) {
		return nil
	}
	_, err := c.r.blockSums(ctx, piece, size, c.work)
	if c.skipsArchived(err) {
		return nil
	}
	return err
}

// skipsArchived reports whether err is about an archived piece that the backup may leave unread. A lifecycle rule
// must not stop new backups, but a full comparison cannot succeed without the piece.
func (c *creation) skipsArchived(err error) bool { return !c.full && c.r.warnOfArchived(err, c.work) }

// warnOfArchived reports whether err is about an archived piece. It logs the first one of a run.
func (r *Repository) warnOfArchived(err error, w *Work) bool {
	if !errors.Is(err, place.ErrArchived) {
		return false
	}
	w.findings().archived.Do(func() { r.log.Warn("cannot check the archived files of earlier backups", "err", err) })
	return true
}
