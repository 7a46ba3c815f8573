package backup

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sort"
	"sync"

	"golang.org/x/sync/errgroup"
)

// Reader gives random access to a backup. It downloads block lists and pieces on demand, verifies
// them, and caches the most recently used ones in memory. It is safe for concurrent use.
type Reader struct {
	r      *Repository
	backup Backup
	work   *Work
	lists  *cache[int, []extent] // by region
	pieces *cache[string, []byte]

	recorded sync.Map // names of the damaged pieces that have been recorded
}

// extent is a run of a block list together with its piece.
type extent struct {
	run
	piece *stored // without its runs
}

const (
	// Sizes of a Reader's caches, in bytes. The first holds the pieces that a sequential read alternates
	// between after weeks of scattered changes. The second holds several of the largest block lists.
	pieceCache = 256 << 20
	listCache  = 64 << 20
	// extentCost is the approximate memory of an extent, with a share of its piece's name.
	extentCost = 64
)

// NewReader returns a Reader of b, whose downloads obey w.Limit. The caller should hold a [Pin].
func (r *Repository) NewReader(b Backup, w *Work) *Reader {
	return &Reader{
		r: r, backup: b, work: w,
		lists:  newCache[int](listCache, func(all []extent) int { return len(all) * extentCost }),
		pieces: newCache[string](pieceCache, func(content []byte) int { return cap(content) }),
	}
}

// Size returns the size of the volume in bytes.
func (rd *Reader) Size() int64 { return int64(rd.backup.Size) }

// ReadAt fills p with the bytes at off. If they are in a corrupt or missing piece, it records the damage
// and returns an error that matches [ErrDamaged]. Other ranges remain readable.
func (rd *Reader) ReadAt(ctx context.Context, p []byte, off int64) error {
	type part struct {
		to   []byte
		from int
	}
	parts := make(map[*stored][]part)
	err := rd.each(ctx, off, int64(len(p)), func(r Range, piece *stored, from int) {
		parts[piece] = append(parts[piece], part{p[r.Offset-off:][:r.Length], from})
	})
	if err != nil {
		return err
	}
	clear(p)
	var group errgroup.Group
	group.SetLimit(maxPieces)
	for piece, all := range parts {
		group.Go(func() error {
			content, err := rd.piece(ctx, piece)
			if err != nil {
				return err
			}
			for _, one := range all {
				copy(one.to, content[one.from:])
			}
			return nil
		})
	}
	return group.Wait()
}

// Allocated returns, in order, the ranges in [off, off+n) that hold data. The rest reads as zeros.
func (rd *Reader) Allocated(ctx context.Context, off, n int64) ([]Range, error) {
	var ranges []Range
	err := rd.each(ctx, off, n, func(r Range, _ *stored, _ int) {
		if last := len(ranges) - 1; last >= 0 && ranges[last].Offset+ranges[last].Length == r.Offset {
			ranges[last].Length += r.Length
		} else {
			ranges = append(ranges, r)
		}
	})
	return ranges, err
}

// each calls visit in order for the stored ranges in [off, off+n), with their byte offset in the piece.
func (rd *Reader) each(ctx context.Context, off, n int64, visit func(r Range, piece *stored, from int)) error {
	if off < 0 || n < 0 || n > rd.Size()-off {
		return fmt.Errorf("%d bytes at offset %d are outside %v, which has %d bytes", n, off, rd.backup, rd.Size())
	}
	for start := off / regionSize * regionSize; start < off+n; start += regionSize {
		all, err := rd.extents(ctx, int(start/regionSize))
		if err != nil {
			return err
		}
		first := sort.Search(len(all), func(i int) bool { return start+int64(all[i].at+all[i].count)*blockSize > off })
		for _, e := range all[first:] {
			at := start + int64(e.at)*blockSize
			begin, end := max(at, off), min(at+int64(e.count)*blockSize, off+n)
			if begin >= end {
				break
			}
			visit(Range{begin, end - begin}, e.piece, e.from*blockSize+int(begin-at))
		}
	}
	return nil
}

// extents returns the sorted, disjoint extents of a region.
func (rd *Reader) extents(ctx context.Context, region int) ([]extent, error) {
	l, ok := rd.backup.lists[region]
	if !ok {
		return nil, nil
	}
	return rd.lists.get(ctx, region, func() (all []extent, err error) {
		var pieces []stored
		err = rd.download(ctx, l.name, func() (err error) { pieces, err = rd.r.list(ctx, region, l.name); return err })
		for _, p := range pieces {
			piece := &stored{name: p.name, total: p.total}
			for _, one := range p.runs {
				all = append(all, extent{one, piece})
			}
		}
		slices.SortFunc(all, func(a, b extent) int { return a.at - b.at })
		for i := 1; i < len(all); i++ {
			if all[i].at < all[i-1].at+all[i-1].count {
				return nil, fmt.Errorf("%s %w: its runs overlap", pieceObject(l.name), ErrDamaged)
			}
		}
		return all, err
	})
}

// piece returns the content of a piece, which the caller must not modify.
func (rd *Reader) piece(ctx context.Context, p *stored) ([]byte, error) {
	content, err := rd.pieces.get(ctx, p.name, func() (content []byte, err error) {
		if err := rd.work.wait(ctx, p.total*blockSize); err != nil {
			return nil, err
		}
		err = rd.download(ctx, p.name, func() (err error) { content, err = rd.r.piece(ctx, p.name); return err })
		return content, err
	})
	if err == nil {
		err = p.checkLength(content)
	}
	return content, err
}

// download runs get, which reads the named piece, and records the damage that it finds.
func (rd *Reader) download(ctx context.Context, name string, get func() error) error {
	select {
	case rd.r.slots <- struct{}{}:
		defer func() { <-rd.r.slots }()
	case <-ctx.Done():
		return ctx.Err()
	}
	err := get()
	if !isDamage(err) {
		return err
	}
	if _, done := rd.recorded.Load(name); !done {
		if err := rd.r.checkExists(ctx, rd.backup); err != nil { // without a pin, Prune may have removed the piece
			return err
		}
		rd.r.recordDamage(ctx, []Backup{rd.backup}, func(Backup) []string { return []string{name} })
		rd.recorded.Store(name, true)
	}
	if !errors.Is(err, ErrDamaged) {
		err = fmt.Errorf("%s %w: %w", pieceObject(name), ErrDamaged, err)
	}
	return err
}

// checkLength returns ErrDamaged unless content has as many blocks as the block list states.
func (p *stored) checkLength(content []byte) error {
	if len(content) != p.total*blockSize {
		return fmt.Errorf("%s %w: it has %d bytes, want %d", pieceObject(p.name), ErrDamaged, len(content), p.total*blockSize)
	}
	return nil
}
