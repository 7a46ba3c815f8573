package backup

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/localsnap/localsnap/chunkserver/buffer"
)

// An incremental backup trusts Source.Changed. If that omits a range once, every later backup
// inherits the stale blocks, and Verify passes because all pieces are intact. So each backup also
// compares a share of the blocks that it believes unchanged with its base (share.go).

// errMismatch means that a backup must start over, and compare the entire volume.
var errMismatch = errors.New("blocks that were reported as unchanged differ from the previous backup, so the entire volume is compared")

// errDamageFound means that a backup must start over, because the regions outside its share may use a damaged piece too.
var errDamageFound = errors.New("a file of the previous backup is damaged, so its blocks are read from the volume")

// compared returns the blocks of a region whose holes belong to the backup's share.
func (c *creation) compared(region int) []span {
	return spansByRegion(c.share, int64(region)*regionSize, regionSize)[0]
}

// mayCompare reports whether a region can have a piece or a hole that is due.
func (c *creation) mayCompare(region int) bool {
	hasPieces := c.base.lists[region].name != ""
	return hasPieces && c.due.exist() || len(c.compared(region)) > 0
}

// compare returns the blocks of a region that differ from the base's pieces old, although they are
// not in changed. It compares the pieces that are due. Of the base's holes in the share, it reads only
// those that the volume has allocated, so its work does not grow with the volume's empty space.
func (c *creation) compare(ctx context.Context, region int, old []stored, changed []span) ([]span, error) {
	allocated, err := c.allocated(ctx, region, c.compared(region))
	isDue := func(piece stored) bool { return c.due.has(piece.name) && !c.isDamaged(piece.name) }
	if err != nil || len(allocated) == 0 && !slices.ContainsFunc(old, isDue) {
		return nil, err
	}

	p := newPlanner(old, changed)
	parts := p.holes(allocated)
	for _, piece := range p.keep() {
		if isDue(piece) {
			parts = append(parts, piece)
		}
	}
	c.work.planVolume(c.made.ID, blocksIn(parts)*blockSize)
	wrong := make([][]span, len(parts))
	err = c.r.eachInSlot(ctx, len(parts), func(ctx context.Context, i int) (err error) {
		wrong[i], err = c.comparePiece(ctx, region, parts[i])
		return err
	})
	all := slices.Concat(wrong...)
	switch {
	case err != nil || len(all) == 0:
		return nil, err
	case !c.full:
		return nil, errMismatch
	}
	c.work.planVolume(c.made.ID, blocksInSpans(all)*blockSize)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.wrongBlocks += blocksInSpans(all)
	return all, nil
}

// allocated returns those of some blocks of a region that may hold data. The answer depends on no earlier
// snapshot, so it does not repeat an error in the changes since one. A comparison that the user has asked
// to be full does not trust the allocation either.
func (c *creation) allocated(ctx context.Context, region int, among []span) ([]span, error) {
	if c.work.Full {
		return among, nil
	}
	start := int64(region) * regionSize
	var all []Range
	for _, s := range among {
		off := start + int64(s.at)*blockSize
		ranges, err := c.from.Changed(ctx, "", off, min(int64(s.count)*blockSize, int64(c.made.Size)-off))
		if err != nil {
			return nil, err
		}
		all = append(all, ranges...)
	}
	return spansByRegion(all, start, regionSize)[0], nil
}

// holes returns the unchanged holes among some blocks, as pieces without a name.
func (p *planner) holes(among []span) (parts []stored) {
	for _, s := range among {
		for at := s.at; at < s.at+s.count; at++ {
			if p.dirty[at] || p.holder[at] > 0 {
				continue
			}
			if len(parts) == 0 || parts[len(parts)-1].total == pieceBlocks {
				parts = append(parts, stored{})
			}
			last := &parts[len(parts)-1]
			last.add(at, last.total)
			last.total++
		}
	}
	return parts
}

// comparePiece returns the blocks in which the volume differs from the runs of a piece. A piece
// without a name is zeros. A damaged piece has no differences, because the backup replaces all its blocks.
func (c *creation) comparePiece(ctx context.Context, region int, piece stored) ([]span, error) {
	slices.SortFunc(piece.runs, func(a, b run) int { return a.from - b.from })
	blocks := make([]span, len(piece.runs))
	for i, r := range piece.runs {
		blocks[i] = span{r.at, r.count}
	}
	n := blocksInSpans(blocks) * blockSize
	if err := c.work.wait(ctx, n); err != nil {
		return nil, err
	}
	got := buffer.Take(n)
	defer buffer.Give(got)
	if err := c.read(ctx, region, blocks, got); err != nil {
		return nil, err
	}
	c.work.did(n, 0)
	if piece.name == "" {
		return differences(piece.runs, got, func(block []byte, _ int) bool { return bytes.Equal(block, zeros[:]) }), nil
	}

	wrong, err := c.compareStored(ctx, piece, got)
	if isDamage(err) {
		c.foundDamage(ctx, piece.name, err)
		return nil, nil
	}
	return wrong, err
}

// compareStored returns the blocks in which got, the volume's content at the runs of a piece, differs from the stored piece.
func (c *creation) compareStored(ctx context.Context, piece stored, got []byte) ([]span, error) {
	size := piece.total * blockSize
	whole := len(got) == size
	if whole && c.r.key.name(got) == piece.name {
		return nil, c.verifyStored(ctx, piece.name, size)
	}

	sums, err := c.r.blockSums(ctx, piece.name, size, c.work)
	switch {
	case !whole && c.skipsArchived(err): // the name of a whole piece has already proved a difference
		return nil, nil
	case err != nil:
		return nil, err
	case len(sums) != piece.total:
		return nil, fmt.Errorf("%s %w: its length is not that in the block list", pieceObject(piece.name), ErrDamaged)
	}

	known := c.work.findings()
	return differences(piece.runs, got, func(block []byte, from int) bool { return known.sum(block) == sums[from] }), nil
}

// differences returns the blocks of the runs whose content in got does not match their block of the piece.
func differences(runs []run, got []byte, matches func(block []byte, from int) bool) []span {
	var wrong []int
	for _, r := range runs {
		for i := range r.count {
			if !matches(got[:blockSize], r.from+i) {
				wrong = append(wrong, r.at+i)
			}
			got = got[blockSize:]
		}
	}
	return spans(wrong)
}

// foundDamage records a piece that the comparison could not download. The backup reads its blocks
// from the volume instead.
func (c *creation) foundDamage(ctx context.Context, piece string, cause error) {
	c.r.log.Warn("the previous backup has a missing or corrupt file; uploading its data again. Run localsnap backup verify to see which older backups remain damaged",
		"volume", c.made.Volume, "err", cause)
	c.r.recordDamage(ctx, []Backup{c.base}, func(Backup) []string { return []string{piece} })
	c.mu.Lock()
	defer c.mu.Unlock()
	c.damaged[piece], c.foundNewDamage = true, true
}

// noteHealing sets the new backup's Healed. Later backups repeat it, so that it outlives a pruned one.
func (c *creation) noteHealing() {
	if c.base.ID == c.made.ID {
		c.made.Healed = c.base.Healed
	}
	if c.wrongBlocks == 0 {
		return
	}
	if c.made.Time.After(c.made.Healed) {
		c.made.Healed = c.made.Time
	}
	c.r.log.Warn("blocks that were reported as unchanged had changed; this backup is correct, but the earlier ones are doubtful",
		"backup", c.made, "blocks", c.wrongBlocks)
}

// markDoubtful marks the backups of a volume that are older than one that was healed.
func markDoubtful(volume []*entry) {
	var healed time.Time
	for _, e := range slices.Backward(volume) {
		if e.Healed.After(healed) {
			healed = e.Healed
		}
		e.Doubtful = e.Time.Before(healed)
	}
}
