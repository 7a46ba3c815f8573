package backup

import (
	"context"
	"errors"
	"hash/maphash"
	"slices"
	"sync"

	"github.com/localsnap/localsnap/cmd/internal/backup/place"
)

// A stored piece can decay without a change of its name or size, and every later backup would inherit it. So a
// comparison (compare.go) also downloads the pieces in its share, and uploads a damaged one again from the volume.
//
// Volumes share pieces. The backups of one run therefore share the results, through their Work.

// sumCache bounds the memory of readBack.sums, in bytes. It holds the sums of 32 GiB of pieces.
const sumCache = 64 << 20

// readBack is a run's knowledge of the stored pieces.
type readBack struct {
	seed maphash.Seed
	sums *cache[string, download] // by piece

	archived sync.Once // logs the first archived piece

	mu     sync.Mutex
	intact map[uint64]bool // by pieceKey: the pieces that the run has uploaded, or has downloaded without damage
}

// A download is the result of reading a piece. Its sums let each clone compare the blocks that it still uses.
type download struct {
	sums   []uint64 // by block
	damage error    // satisfies isDamage; nil if the piece is intact
}

// readBack returns the knowledge that the backups with this Work share.
func (w *Work) readBack() *readBack {
	const entryCost = 256 // bytes

	w.mu.Lock()
	defer w.mu.Unlock()
	if w.stored == nil {
		size := func(d download) int { return entryCost + 8*len(d.sums) }
		w.stored = &readBack{seed: maphash.MakeSeed(), sums: newCache[string](sumCache, size), intact: make(map[uint64]bool)}
	}
	return w.stored
}

func (b *readBack) sum(block []byte) uint64 { return maphash.Bytes(b.seed, block) }

func (b *readBack) setIntact(piece string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.intact[pieceKey(piece)] = true
}

func (b *readBack) isIntact(piece string) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.intact[pieceKey(piece)]
}

// blockSums returns the sum of each block of a stored piece, which should have size bytes.
func (c *creation) blockSums(ctx context.Context, piece string, size int) ([]uint64, error) {
	known := c.work.readBack()
	got, err := known.sums.get(ctx, piece, func() (d download, _ error) {
		if err := c.work.wait(ctx, size); err != nil {
			return d, err
		}
		content, err := c.r.piece(ctx, piece)
		if isDamage(err) {
			return download{damage: err}, nil
		}
		if err != nil {
			return d, err
		}

		for block := range slices.Chunk(content, blockSize) {
			d.sums = append(d.sums, known.sum(block))
		}
		known.setIntact(piece)
		return d, nil
	})
	if err != nil {
		return nil, err
	}
	return got.sums, got.damage
}

// verifyStored returns an error that satisfies isDamage if a piece of size bytes is corrupt or missing.
func (c *creation) verifyStored(ctx context.Context, piece string, size int) error {
	if c.work.readBack().isIntact(piece) {
		return nil
	}
	_, err := c.blockSums(ctx, piece, size)
	if c.skipsArchived(err) {
		return nil
	}
	return err
}

// skipsArchived reports whether err is about an archived piece that the backup may leave unread. A lifecycle rule
// must not stop new backups, but a full comparison cannot succeed without the piece.
func (c *creation) skipsArchived(err error) bool {
	if c.full || !errors.Is(err, place.ErrArchived) {
		return false
	}
	c.work.readBack().archived.Do(func() { c.r.log.Warn("cannot check the archived files of earlier backups", "err", err) })
	return true
}
