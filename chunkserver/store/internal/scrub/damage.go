package scrub

import (
	"maps"
	"math/bits"
	"slices"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/internal/sleep"
)

// damage tracks a store's known corrupt blocks. The zero value has none. They include the missing ones, which
// were corrupt on the replica that a resync has copied them from, or were overwritten by the writes of a lost
// journal. Those say nothing about this disk.
type damage struct {
	suspect bool // corruption was found, and no full pass has been clean since
	pass    int  // number of the current scrub pass
	last    int  // the last pass that found corruption

	found time.Time // when corruption was last found

	blocks map[Block]int // unrepaired blocks, each with the last pass that found it
	before uint64        // unrepaired count from before the restart, until a pass completes

	again  time.Time     // time of the next repair attempt
	delays sleep.Backoff // between repair attempts
}

// A Block identifies a block that needs a repair.
type Block struct {
	Layer chunk.LayerID
	Index int // in the chunk, or -1 for the whole layer
}

// blockOf returns block j of a part.
func blockOf(of chunk.Part, j int) Block {
	return Block{chunk.LayerID{Ref: of.Ref, Seq: of.Seq}, int(of.Part)*chunk.PartBlocks + j}
}

const (
	// maxDamaged limits the number of tracked blocks. The next pass finds the rest.
	maxDamaged = 1 << 16
	// Bounds of the backoff between repair attempts.
	firstRetry = 10 * time.Second
	lastRetry  = time.Hour
)

func (d *damage) left() uint64 { return max(d.before, uint64(len(d.blocks))) }

// urgent reports whether the disk may have corrupt blocks that only a pass can locate.
func (d *damage) urgent() bool { return d.suspect || d.before > 0 }

// MarkSuspect makes the disk suspect because of corruption that belongs to no block. Call it before the first pass.
func (t *Tracker) MarkSuspect() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.damage.suspect = true
}

// CountFinding adds one to State.Damaged.
func (t *Tracker) CountFinding() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.state.Damaged++
}

// MarkDamaged records a block that is corrupt on this disk, which becomes suspect.
func (t *Tracker) MarkDamaged(id chunk.LayerID, block int) {
	t.mu.Lock()
	d := &t.damage
	d.suspect, d.last, d.found = true, d.pass, time.Now()
	t.mu.Unlock()
	t.MarkMissing(id, block)
}

// MarkMissing records a block that needs a repair.
func (t *Tracker) MarkMissing(id chunk.LayerID, block int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	d := &t.damage
	t.anyDamage.Store(true)
	if len(d.blocks) == 0 {
		d.blocks = make(map[Block]int)
		d.delays = sleep.Backoff{Min: firstRetry, Max: lastRetry}
		d.again = time.Now().Add(d.delays.Next())
	}
	if len(d.blocks) < maxDamaged {
		d.blocks[Block{id, block}] = d.pass
	}
	select {
	case t.alarm <- struct{}{}:
	default:
	}
}

// MarkRepaired records that a block is intact or no longer needed.
func (t *Tracker) MarkRepaired(id chunk.LayerID, block int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.damage.blocks, Block{id, block})
}

// MarkReplaced records that some blocks of a part have new content.
func (t *Tracker) MarkReplaced(of chunk.Part, blocks uint64) {
	if !t.anyDamage.Load() {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	for ; blocks != 0; blocks &= blocks - 1 {
		delete(t.damage.blocks, blockOf(of, bits.TrailingZeros64(blocks)))
	}
	t.anyDamage.Store(len(t.damage.blocks) > 0)
}

// CorruptIn returns the known corrupt blocks of a part.
func (t *Tracker) CorruptIn(of chunk.Part) (blocks uint64) {
	if !t.anyDamage.Load() {
		return 0
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	for j := range chunk.PartBlocks {
		if _, known := t.damage.blocks[blockOf(of, j)]; known {
			blocks |= 1 << j
		}
	}
	return blocks
}

// Corrupt returns the known corrupt blocks. complete is false if there are others, which only the
// current or next pass will locate.
func (t *Tracker) Corrupt() (blocks map[chunk.Part]uint64, complete bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	blocks = make(map[chunk.Part]uint64)
	for b := range t.damage.blocks {
		if b.Index >= 0 {
			of := chunk.Part{Ref: b.Layer.Ref, Seq: b.Layer.Seq, Part: uint8(b.Index / chunk.PartBlocks)}
			blocks[of] |= 1 << (b.Index % chunk.PartBlocks)
		}
	}
	return blocks, t.damage.before == 0 && len(t.damage.blocks) < maxDamaged
}

// Due returns the blocks to repair, if the backoff has expired.
func (t *Tracker) Due() []Block {
	t.mu.Lock()
	defer t.mu.Unlock()
	d := &t.damage
	if len(d.blocks) == 0 || time.Now().Before(d.again) {
		return nil
	}
	d.again = time.Now().Add(d.delays.Next())
	return slices.Collect(maps.Keys(d.blocks))
}

// untilRetry returns the time until the next repair attempt.
func (t *Tracker) untilRetry() time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.damage.blocks) == 0 {
		return lastRetry
	}
	return time.Until(t.damage.again)
}
