package backup

import (
	"context"
	"hash/maphash"
	"slices"
	"sync"
)

// Volumes share pieces, and each download has a price. The backups of one run therefore share all that they learn
// about the repository, through their Work.

// Bounds on the memory of the findings, in bytes.
const (
	sumCache        = 64 << 20 // holds the sums of 32 GiB of pieces
	sharedListCache = 32 << 20 // holds the block lists of about 1 TiB of unfragmented data
)

// findings is a run's knowledge of the stored pieces.
type findings struct {
	seed  maphash.Seed
	sums  *cache[string, download]          // by piece
	lists *cache[regionList, []stored]      // the values must not be changed
	check *cache[struct{}, map[string]bool] // the damaged pieces that the run's check has found; see checkOnce

	archived sync.Once // logs the first archived piece

	mu     sync.Mutex
	intact map[uint64]bool // by pieceKey: the pieces that the run has uploaded, or has downloaded without damage
}

// regionList identifies a parsed block list.
type regionList struct {
	region int
	name   string
}

// A download is the result of reading a piece. Its sums let each clone compare the blocks that it still uses.
type download struct {
	sums   []uint64 // by block
	damage error    // satisfies isDamage; nil if the piece is intact
}

// findings returns the knowledge that the backups with this Work share.
func (w *Work) findings() *findings {
	const entryCost = 256 // bytes

	w.mu.Lock()
	defer w.mu.Unlock()
	if w.found == nil {
		w.found = &findings{
			seed:   maphash.MakeSeed(),
			sums:   newCache[string](sumCache, func(d download) int { return entryCost + 8*len(d.sums) }),
			lists:  newCache[regionList](sharedListCache, func(pieces []stored) int { return entryCost + listMemory(pieces) }),
			check:  newCache[struct{}](0, func(map[string]bool) int { return 0 }),
			intact: make(map[uint64]bool),
		}
	}
	return w.found
}

// listMemory estimates the memory of a parsed block list, in bytes.
func listMemory(pieces []stored) (bytes int) {
	const pieceCost, runCost = 112, 24
	for _, p := range pieces {
		bytes += pieceCost + runCost*cap(p.runs)
	}
	return bytes
}

func (f *findings) sum(block []byte) uint64 { return maphash.Bytes(f.seed, block) }

func (f *findings) setIntact(piece string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.intact[pieceKey(piece)] = true
}

func (f *findings) isIntact(piece string) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.intact[pieceKey(piece)]
}

// sharedList is list for the backups of a run, whose clones have many block lists in common.
func (r *Repository) sharedList(ctx context.Context, region int, name string, w *Work) ([]stored, error) {
	return w.findings().lists.get(ctx, regionList{region, name}, func() ([]stored, error) { return r.list(ctx, region, name) })
}

// blockSums returns the sum of each block of a stored piece, which should have size bytes.
func (r *Repository) blockSums(ctx context.Context, piece string, size int, w *Work) ([]uint64, error) {
	known := w.findings()
	got, err := known.sums.get(ctx, piece, func() (d download, _ error) {
		if err := w.wait(ctx, size); err != nil {
			return d, err
		}
		content, err := r.piece(ctx, piece)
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
