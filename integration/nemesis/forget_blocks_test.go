package nemesis

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// The blocks of a blockLog are spread over some chunks. Half of those have hot blocks, which the load overwrites.
const (
	loggedChunks   = 32
	blocksPerChunk = 6
	loggedBlocks   = loggedChunks * blocksPerChunk
)

func offsetOfBlock(block int) uint64 {
	return uint64(block/blocksPerChunk)*chunk.Size + uint64(block%blocksPerChunk)*chunk.PartSize/2
}

func isHot(block int) bool { return block < loggedBlocks/2 && block%blocksPerChunk < 4 }

func randomHotBlock(rng *rand.Rand) int {
	for {
		if block := rng.IntN(loggedBlocks); isHot(block) {
			return block
		}
	}
}

// A blockLog has the writes of each block that may be its content. Different blocks may be used concurrently.
type blockLog [loggedBlocks]struct {
	issued uint64
	writes []loggedWrite
}

type loggedWrite struct {
	op           uint64
	acknowledged time.Time // zero if it was not
	mustSurvive  bool
}

func (l *blockLog) write(d *disk, block int) error {
	b, p := &l[block], make([]byte, sectorSize)
	b.issued++
	w := loggedWrite{op: b.issued}
	stamp{1, uint64(block), w.op}.fill(p)
	err := d.writeAt(p, offsetOfBlock(block))
	if err == nil {
		w.acknowledged, w.mustSurvive = time.Now(), true
	}
	b.writes = append(b.writes, w)
	return err
}

// writeAll writes the selected blocks concurrently.
func (l *blockLog) writeAll(d *disk, selected func(block int) bool) error {
	var writes errgroup.Group
	for block := range l {
		if selected(block) {
			writes.Go(func() error { return l.write(d, block) })
		}
	}
	return writes.Wait()
}

// mayLoseSince permits the loss of the writes that were acknowledged after a moment.
func (l *blockLog) mayLoseSince(moment time.Time) {
	for _, b := range l {
		for i, w := range b.writes {
			b.writes[i].mustSurvive = w.mustSurvive && w.acknowledged.Before(moment)
		}
	}
}

// mayBeZero permits zeros in the blocks that accept-loss --volume has filled. The manual warns of those: the older
// version can be in a snapshot that was deleted meanwhile.
func (l *blockLog) mayBeZero(blocks []int) {
	for _, block := range blocks {
		l[block].writes = append(l[block].writes, loggedWrite{})
	}
}

// A blockLoss is what a blackout has cost.
type blockLoss struct {
	forgotten  bool // a block lacks an acknowledged write
	zeroed     bool // see mayBeZero
	unreadable []int
}

func (c blockLoss) String() string {
	switch {
	case c.zeroed:
		return "accepted blocks are zeros"
	case slices.ContainsFunc(c.unreadable, func(block int) bool { return !isHot(block) }):
		return "old blocks are unreadable"
	case len(c.unreadable) > 0:
		return "overwritten blocks are unreadable"
	case c.forgotten:
		return "the last writes are lost"
	}
	return "nothing is lost"
}

// readAll checks each block. Its content must then stay the same until it is written.
func (l *blockLog) readAll(d *disk) (cost blockLoss, faults error) {
	p := make([]byte, sectorSize)
	for block := range l {
		err := d.readAt(p, offsetOfBlock(block))
		if err != nil && strings.HasPrefix(err.Error(), "NBD error") {
			cost.unreadable = append(cost.unreadable, block)
			continue
		}
		if err != nil {
			return cost, fmt.Errorf("read block %d: %w", block, err)
		}

		forgotten, err := l.settle(block, p)
		cost.forgotten, faults = cost.forgotten || forgotten, errors.Join(faults, err)
		cost.zeroed = cost.zeroed || l.isZero(block)
	}
	return cost, faults
}

// isZero reports whether the last read of a block has returned zeros.
func (l *blockLog) isZero(block int) bool { return l[block].writes[0].op == 0 }

// settle checks the content of a block, and reports whether it lacks an acknowledged write.
func (l *blockLog) settle(block int, content []byte) (forgotten bool, err error) {
	op, err := readStamp(content, 1, uint64(block))
	if err != nil {
		return false, err
	}

	b := &l[block]
	for _, w := range slices.Backward(b.writes) {
		if w.op == op {
			b.writes = []loggedWrite{{op: op, mustSurvive: true}}
			return forgotten, nil
		}
		if w.mustSurvive {
			return true, fmt.Errorf("block %d has write %d instead of %d", block, op, w.op)
		}
		forgotten = forgotten || !w.acknowledged.IsZero()
	}
	return true, fmt.Errorf("block %d has the unknown write %d", block, op)
}
