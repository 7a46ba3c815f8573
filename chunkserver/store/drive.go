package store

import (
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/writeback"
	"github.com/localsnap/localsnap/chunkserver/store/journal"
)

// A drive holds the decisions that depend on the speed of the store's drive. They follow from one
// measurement, and none of them affects durability. A durable write takes about 0.1 ms on an SSD
// with power-loss protection, 1 to 5 ms on other SSDs, and 8 ms or more on a hard disk.
type drive struct {
	latency time.Duration // of a small durable write
}

func (s *Store) drive() drive { return drive{s.opts.latency(s.journal)} }

// slow reports whether a sync takes longer than the transfer of a part.
func (d drive) slow() bool { return d.latency >= time.Millisecond }

// seeks reports whether the drive is as slow as a hard disk, where each change of position is costly.
func (d drive) seeks() bool { return d.latency >= journal.SeekLatency }

// writeBackPace returns the steps of a write-back. On a hard disk, each takes the head away
// from the journal.
func (d drive) writeBackPace() writeback.Pace {
	if d.seeks() {
		return writeback.Pace{Period: 4 * time.Millisecond, Stretch: true, Requests: 128}
	}
	return writeback.Pace{Period: 2 * time.Millisecond}
}

// slotWriters returns the number of batches of slots in flight. A fast drive would be idle between
// batches unless it had the next one. On a slow drive, a second one would double the flushes.
func (d drive) slotWriters() int {
	if d.slow() {
		return 1
	}
	return 2
}

// slotBatchBytes returns the size at which a batch of slots is full. A small write may have to wait
// for a whole batch, so only a drive with costly syncs gets large ones.
func (d drive) slotBatchBytes() int {
	const perMillisecond, limit = 2 << 20, 16 << 20
	return int(min(max(d.latency.Milliseconds()*perMillisecond, chunk.MaxOp), limit))
}

// prefersJournal reports whether writing a batch twice, through the journal, is faster than a sync
// of its slots. If the drive cannot keep up with that, the batches grow and go to slots.
// An SSD would gain little, and wear twice as fast.
func (d drive) prefersJournal(bytes int) bool { return d.seeks() && bytes <= chunk.MaxOp }

// reusesSlotsEarly reports whether overwrites should free their old slots in many small checkpoints,
// even if there is space for more spares. Until the first one, each batch needs a third flush for the
// file system's journal. On a fast drive that flush is cheap, and on a hard disk a checkpoint is not.
func (d drive) reusesSlotsEarly() bool { return d.slow() && !d.seeks() }

// compactionCost returns the bytes that moving some blocks of a part counts against the rate of
// compaction. A few blocks take a request each, which costs more than their transfer.
func (d drive) compactionCost(blocks int) int {
	const few = 8
	request := 32 << 10
	if d.seeks() {
		request = 128 << 10
	}
	return max(blocks*chunk.BlockSize, min(blocks, few)*request)
}

// replayTime estimates how long the replay of some records takes. Each may need a request at another
// position. An SSD serves many of those in the time of one flush.
func (d drive) replayTime(records int64) time.Duration {
	if d.seeks() {
		return time.Duration(records) * journal.SeekLatency
	}
	return time.Duration(records) * d.latency / 32
}
