package backup

import (
	"bytes"
	"context"
	"errors"
	"fmt"

	"golang.org/x/sync/errgroup"

	"github.com/localsnap/localsnap/chunkserver/buffer"
)

// UpdateTarget is a volume with content that [Repository.Update] changes into that of a backup. Its
// Written method returns all ranges that may hold data.
type UpdateTarget interface {
	Target
	// Read returns n bytes at off, in a buffer from package buffer that the caller releases.
	Read(ctx context.Context, off, n int64) ([]byte, error)
	// Zero makes n bytes at off read as zeros.
	Zero(ctx context.Context, off, n int64) error
	// Diverged returns the ranges in [off, off+n) in which the volume may differ from the base of the
	// update.
	Diverged(ctx context.Context, off, n int64) ([]Range, error)
}

// Update changes the content of a volume of size bytes, which must be at least b.Size, into that of b
// followed by zeros. The caller should hold a [Pin] on b.
//
// Update examines the blocks in which b differs from base, and those in which the volume has diverged
// from base. Without a base, or where its block lists are gone, it examines all blocks. It writes only
// those that differ, so a clone keeps sharing the others with its parent. An interrupted Update can be
// repeated, with any backup. Damage is handled as in [Repository.Restore].
func (r *Repository) Update(ctx context.Context, base *Backup, b Backup, to UpdateTarget, size int64, w *Work) error {
	defer w.begin(b.Volume)()
	job := &update{restoration: restoration{r: r, to: sparing{to}, size: size, work: w, damaged: make(map[string]error)}, volume: to}
	diverged := to.Written
	if base != nil {
		job.base, diverged = base.lists, to.Diverged
	}
	group, inner := errgroup.WithContext(ctx)
	group.SetLimit(regionsAtOnce)
	const batch = regionsPerQuery * regionSize
	for off := int64(0); off < size && inner.Err() == nil; off += batch {
		n := min(batch, size-off)
		ranges, err := diverged(inner, off, n)
		if err != nil {
			return errors.Join(group.Wait(), err)
		}
		for i, spans := range spansByRegion(ranges, off, n) {
			region := int(off/regionSize) + i
			if len(spans) == 0 && job.base[region] == b.lists[region] {
				continue
			}
			group.Go(func() error {
				if err := job.region(inner, region, b.lists[region], spans); err != nil {
					return fmt.Errorf("%v, GiB %d: %w", b, region, err)
				}
				return nil
			})
		}
	}
	if err := errors.Join(group.Wait(), ctx.Err()); err != nil {
		return err
	}
	return job.damage(ctx, b)
}

// spansByRegion converts ranges to blocks, for each region in [off, off+n). Off must begin a region.
func spansByRegion(ranges []Range, off, n int64) [][]span {
	all := make([][]span, (n+regionSize-1)/regionSize)
	for _, r := range ranges {
		begin := max(r.Offset-off, 0) / blockSize
		end := (min(r.Offset+r.Length-off, n) + blockSize - 1) / blockSize
		for begin < end {
			region := begin / regionBlocks
			stop := min(end, (region+1)*regionBlocks)
			all[region] = append(all[region], span{int(begin % regionBlocks), int(stop - begin)})
			begin = stop
		}
	}
	return all
}

// update holds the state of one call to Update.
type update struct {
	restoration
	volume UpdateTarget
	base   map[int]list
}

// region updates one region to the block list l, given the blocks that have diverged from the base.
func (job *update) region(ctx context.Context, region int, l list, diverged []span) error {
	off := int64(region) * regionSize
	want, err := job.pieces(ctx, region, l)
	if isDamage(err) {
		job.skip(region, stored{name: l.name, runs: []run{{count: regionBlocks}}}, err)
		return nil
	}
	if err != nil {
		return err
	}
	had, err := job.pieces(ctx, region, job.base[region])
	if isDamage(err) {
		var written []Range
		n := min(regionSize, job.size-off)
		written, err = job.volume.Written(ctx, off, n)
		had, diverged = nil, spansByRegion(written, off, n)[0]
	}
	if err != nil {
		return err
	}
	fetch, zero := difference(had, want, diverged)
	job.work.plan(blocksIn(fetch) * blockSize)
	for _, s := range zero {
		at := off + int64(s.at)*blockSize
		if at >= job.size { // the base is larger than the volume
			break
		}
		if err := job.volume.Zero(ctx, at, min(int64(s.count)*blockSize, job.size-at)); err != nil {
			return err
		}
	}
	return job.write(ctx, region, fetch)
}

// pieces reads a block list, which is empty if it has no name.
func (job *update) pieces(ctx context.Context, region int, l list) ([]stored, error) {
	if l.name == "" {
		return nil, nil
	}
	return job.r.list(ctx, region, l.name)
}

// difference returns the parts of want that may differ from a region that matches had except in the
// diverged blocks, and the blocks that must become zeros.
func difference(had, want []stored, diverged []span) (fetch []stored, zero []span) {
	// origin identifies the content of a block: 1 + the index of a piece in had, and a block of that
	// piece. The zero origin is a block of zeros.
	type origin struct{ piece, block int32 }
	unknown := origin{piece: -1}
	origins := make([]origin, regionBlocks)
	for i, p := range had {
		for _, r := range p.runs {
			for j := range r.count {
				origins[r.at+j] = origin{int32(i + 1), int32(r.from + j)}
			}
		}
	}
	for _, s := range diverged {
		for j := range s.count {
			origins[s.at+j] = unknown
		}
	}
	for _, p := range want {
		part := stored{name: p.name, total: p.total}
		for _, r := range p.runs {
			for j := range r.count {
				if o := origins[r.at+j]; o.piece <= 0 || int(o.block) != r.from+j || had[o.piece-1].name != p.name {
					part.add(r.at+j, r.from+j)
				}
				origins[r.at+j] = origin{}
			}
		}
		if len(part.runs) > 0 {
			fetch = append(fetch, part)
		}
	}
	for at, o := range origins { // only the blocks that want does not mention are left
		switch last := len(zero) - 1; {
		case o == origin{}:
		case last >= 0 && zero[last].at+zero[last].count == at:
			zero[last].count++
		default:
			zero = append(zero, span{at, 1})
		}
	}
	return fetch, zero
}

// sparing is a Target that does not write the blocks that the volume already has.
type sparing struct{ UpdateTarget }

func (s sparing) WriteAt(ctx context.Context, p []byte, off int64) error {
	old, err := s.Read(ctx, off, int64(len(p)))
	if err != nil {
		return err
	}
	defer buffer.Give(old)
	for at := 0; at < len(p); at += blockSize {
		begin := at
		for at < len(p) && !bytes.Equal(p[at:at+blockSize], old[at:at+blockSize]) {
			at += blockSize
		}
		if at > begin {
			if err := s.UpdateTarget.WriteAt(ctx, p[begin:at], off+int64(begin)); err != nil {
				return err
			}
		}
	}
	return nil
}
