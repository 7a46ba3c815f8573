package speed

import (
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/writeback"
)

// A Drive holds the decisions that depend on the kind of the store's drive, which a [Meter] finds out.
// None of them affects durability.
//
//	                                  latency      slow  seeks
//	SSD with power-loss protection    0.1 ms       no    no
//	other SSD                         1 to 20 ms   yes   no
//	hard disk behind a battery        0.1 ms       no    yes
//	other hard disk                   4 to 12 ms   yes   yes
//
// These describe the drive with the data, also while the journal is on another device. Only the decisions that
// protect the journal's writes depend on whether it is.
type Drive struct {
	latency time.Duration
	slow    bool
	seeks   bool
	// mayHideSeeks is true if the medium is unknown, and a sync is as slow as that of a hard disk.
	mayHideSeeks bool

	hasJournal bool // the journal is not on another device
	replaying  bool
}

// Latency returns the time of a small durable write, or 0 until it has been measured.
func (d Drive) Latency() time.Duration { return d.latency }

// Slow reports whether a sync is costly.
func (d Drive) Slow() bool { return d.slow }

// Seeks reports whether each change of position is costly.
func (d Drive) Seeks() bool { return d.seeks }

// JournalSeeks reports whether the drive seeks and has the journal.
func (d Drive) JournalSeeks() bool { return d.hasJournal && d.seeks }

// Replaying reports whether the journal has not been written since the store was opened.
func (d Drive) Replaying() bool { return d.replaying }

// stepRequests is the number of requests after which a step of a write-back drains a hard disk's cache.
const stepRequests = 128

// WriteBackPace returns the steps of a write-back. On a hard disk, each takes the head away from the
// journal, or from the reads and the slots if the journal is elsewhere. That does not matter during a replay.
func (d Drive) WriteBackPace() writeback.Pace {
	pace := writeback.Pace{Period: 2 * time.Millisecond}
	switch {
	case d.seeks && !d.replaying:
		pace = writeback.Pace{Period: 4 * time.Millisecond, Stretch: true, MinBlocks: stepRequests / 2, Requests: stepRequests}
	case d.mayHideSeeks:
		pace.Requests = stepRequests // only a step that drains the cache shows the gauge its cost
	}
	return pace
}

// DelayedBatch returns the blocks from which a write-back batch is complete while the journal is on a device. It
// grows to twice that if the drive is behind. A hard disk must still write it, or replay it, within seconds.
func (d Drive) DelayedBatch(batch int) int {
	if d.seeks {
		return batch / 2
	}
	return batch
}

// HealthyWriteBack returns the time within which a healthy drive writes back each of many scattered blocks.
func (d Drive) HealthyWriteBack() time.Duration {
	if d.seeks {
		return 2 * diskAccess
	}
	return time.Millisecond
}

// AwaitsRecords reports whether a batch of slots should wait until the records of the previous one are durable. A
// flush drains the drive's whole cache, so those would otherwise wait for it.
func (d Drive) AwaitsRecords() bool { return d.slow && d.hasJournal }

// SlotWriters returns the number of batches of slots in flight. A fast drive would be idle between
// batches unless it had the next one. On a slow drive, a second one would double the flushes.
func (d Drive) SlotWriters() int {
	if d.slow {
		return 1
	}
	return 2
}

// SlotBatchBytes returns the size at which a batch of slots is full. A small write may have to wait
// for a whole batch, so only a drive with costly syncs gets large ones.
func (d Drive) SlotBatchBytes() int {
	const perMillisecond, limit = 2 << 20, 16 << 20
	return int(min(max(d.latency.Milliseconds()*perMillisecond, chunk.MaxOp), limit))
}

// PrefersJournal reports whether writing a batch twice, through the journal, is faster than a sync
// of its slots. If the drive cannot keep up with that, the batches grow and go to slots.
// An SSD would gain little, and wear twice as fast. Behind a battery, the sync is free.
func (d Drive) PrefersJournal(bytes int) bool { return d.seeks && d.slow && bytes <= chunk.MaxOp }

// ReusesSlotsEarly reports whether overwrites should free their old slots in many small checkpoints,
// even if there is space for more spares. Until the first one, each batch needs a third flush for the
// file system's journal. On a fast drive that flush is cheap, and on a hard disk a checkpoint is not.
func (d Drive) ReusesSlotsEarly() bool { return d.slow && !d.seeks }

// CompactionCost returns the bytes that moving some blocks of a part counts against the rate of
// compaction. A few blocks take a request each, which costs more than their transfer.
func (d Drive) CompactionCost(blocks int) int {
	const few = 8
	request := 32 << 10
	if d.seeks {
		request = 128 << 10
	}
	return max(blocks*chunk.BlockSize, min(blocks, few)*request)
}

// ReplayTime estimates how long the replay of some records takes. Each may need a request at another
// position. An SSD serves many of those in the time of one flush.
func (d Drive) ReplayTime(records int64) time.Duration {
	if d.seeks {
		return time.Duration(records) * diskAccess
	}
	return time.Duration(records) * d.latency / 32
}
