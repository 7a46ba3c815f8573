package store

import (
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/files"
	"github.com/localsnap/localsnap/chunkserver/store/vfs/vfstest"
	"github.com/localsnap/localsnap/chunkserver/turn"
)

func onHardDisk(o *Options) {
	withLatency(hardDisk)(o)
	o.QueueBytes = 64 << 20
}

// together calls accept, and lets no slot write begin before it returns, as if the drive were busy.
func (s *Store) together(accept func()) {
	usual := s.slotWriter
	defer func() { s.slotWriter = usual }()
	var postponed []func()
	s.slotWriter = s.newSlotWriter(func(run func()) { postponed = append(postponed, run) })

	accept()
	for _, run := range postponed {
		run()
	}
}

// writeTogether writes content to the start of ref10 in pieces of size bytes, and returns the number
// of bytes that were acknowledged.
func (r *rig) writeTogether(content []byte, size int) (acknowledged int) {
	var pending sync.WaitGroup
	r.together(func() {
		for off := 0; off < len(content); off += size {
			r.lsn++
			pending.Add(1)
			entry := chunk.Entry{Epoch: 1, LSN: r.lsn, Op: writeOp(ref10, 1, off/chunk.BlockSize, content[off:][:size])}
			must(r.t, appendLent(r.Store, entry, func(err error) {
				if err == nil {
					acknowledged += size
				}
				pending.Done()
			}))
		}
	})
	pending.Wait()
	return acknowledged
}

// diskWork is what a store has asked of its disk. The sizes are in bytes.
type diskWork struct {
	dataSyncs, dataBytes        int
	journalWrites, journalBytes int
}

func (r *rig) workOf(do func()) diskWork {
	total := func() diskWork {
		return diskWork{r.disk.Count("sync slots"), int(r.written.Load()), int(r.journal.Syncs().Count), int(r.journal.Written())}
	}
	a := total()
	do()
	b := total()
	return diskWork{b.dataSyncs - a.dataSyncs, b.dataBytes - a.dataBytes, b.journalWrites - a.journalWrites, b.journalBytes - a.journalBytes}
}

// A batch of large writes takes one sync of its data, which is written once. The drive's latency
// decides the size of a batch.
func TestLargeWritesShareSyncs(t *testing.T) {
	t.Parallel()
	content := distinct(1, 8*mib)
	for latency, batches := range map[time.Duration]int{fastSSD: 8, consumerSSD: 2, hardDisk: 1} {
		r := newRig(t, onHardDisk, withLatency(latency))
		work := r.workOf(func() { r.writeTogether(content, chunk.PartSize) })
		if work.dataSyncs != batches || work.dataBytes != len(content) || work.journalBytes > len(content)/50 {
			t.Errorf("with a latency of %v: %+v, want %d batches", latency, work, batches)
		}
		if work.journalWrites > batches {
			t.Errorf("with a latency of %v: %d writes of the journal for %d batches", latency, work.journalWrites, batches)
		}
		r.losePower(1)
		r.reads.Store(0)
		r.expect(head(1), 0, 0, content)
		if n := r.reads.Load(); n != 8 {
			t.Errorf("with a latency of %v: 8 MiB take %d reads, so their slots are not neighbors", latency, n)
		}
	}
}

// On a hard disk, a batch of up to 1 MiB takes one flush instead of two.
func TestShortBatchGoesToJournal(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(turn.Isolate())
		r, content := newRig(t, onHardDisk), distinct(1, mib)
		synctest.Wait() // the journal is idle
		if work := r.workOf(func() { r.writeTogether(content, chunk.PartSize) }); work.dataSyncs != 0 || work.journalWrites != 1 {
			t.Errorf("four parts took %+v", work)
		}
		r.losePower(1)
		r.expect(head(1), 0, 0, content)
		r.expectSound()
	})
}

// The writer does not wait for the records of a request whose other data it has yet to write.
func TestRequestSpansBatches(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(turn.Isolate())
		r := newRig(t, onHardDisk, withLatency(time.Millisecond))
		var entries []chunk.Entry
		for i := range 3 {
			entries = append(entries, chunk.Entry{Epoch: 1, LSN: chunk.LSN(i + 1), Op: writeOp(ref10, 1, i*mib, distinct(1, mib))})
		}
		began, done := time.Now(), make(chan error, 1)
		work := r.workOf(func() {
			must(t, r.Append(t.Context(), entries, func(err error) { done <- err }))
			must(t, <-done)
		})
		if waited := time.Since(began); waited > 0 || work.dataSyncs != 2 {
			t.Errorf("the request waited for %v, and took %+v", waited, work)
		}
	})
}

// The power or the disk fails at each step of a batch. Each write that survives has its data.
func TestInterruptedBatch(t *testing.T) {
	t.Parallel()
	content := distinct(1, mib+part)
	for _, fault := range []vfstest.Fault{vfstest.PowerLoss, vfstest.IOError} {
		for step := 1; step <= 9; step++ {
			r := newRig(t, onHardDisk)
			r.disk.Aim(fault, "direct", step)
			acknowledged := r.writeTogether(content, chunk.PartSize)
			if struck := r.disk.Struck(); struck != "" && acknowledged > 0 {
				t.Errorf("%d bytes were acknowledged although %q failed", acknowledged, struck)
			}
			r.losePower(uint64(step))
			kept := int(lastOf(r.Store, 0).Last) * chunk.PartSize
			if kept < acknowledged {
				t.Errorf("step %d: %d of %d acknowledged bytes are left", step, kept, acknowledged)
			}
			r.expect(head(1), 0, 0, append(content[:kept:kept], make([]byte, len(content)-kept)...))
			r.expectSound()
		}
	}
}

// A batch that does not fit goes to the journal, and leaves the reserve to the checkpoint.
func TestBatchOnFullDisk(t *testing.T) {
	t.Parallel()
	r := newRig(t, onHardDisk, func(o *Options) { o.ReserveBytes, o.CacheBytes = 8<<20*reserveShare, 64<<20 })
	content, reserve := distinct(1, mib+part), r.reserve.Room()
	r.disk.Occupy(true)
	if n := r.writeTogether(content, chunk.PartSize); n != len(content) || r.reserve.Room() != reserve {
		t.Errorf("%d bytes were written, and the reserve went from %v to %v", n, reserve, r.reserve.Room())
	}
	r.expect(head(1), 0, 0, content)
}

// A rebuild reads 2 MiB with one request, and writes the copies of several messages with one sync.
func TestRebuildSharesSyncs(t *testing.T) {
	t.Parallel()
	const messages, partsEach = 4, 8
	from, to, content := newRig(t, onHardDisk), newRig(t, onHardDisk), distinct(1, messages*partsEach*part)
	from.writeTogether(content, chunk.MaxOp)
	results := make(chan error, messages)
	work := to.workOf(func() {
		to.together(func() {
			for m := range messages {
				var parts []chunk.Part
				for i := range partsEach {
					parts = append(parts, partOf(layerOf(ref10, 1), m*partsEach+i))
				}
				ahead := from.ReadAhead(t.Context(), parts)
				var copies []chunk.Copy
				for _, of := range parts {
					c, _, err := ahead.Differ(of, chunk.Outline{})
					must(t, err)
					copies = append(copies, c)
				}
				ahead.Close()
				must(t, to.Install(t.Context(), 0, copies, func(err error) { results <- err }))
			}
		})
		for range messages {
			must(t, <-results)
		}
	})
	if n := from.reads.Load(); n != messages {
		t.Errorf("the source took %d reads for %d messages", n, messages)
	}
	if work.dataSyncs != 1 || work.journalWrites != 1 || work.dataBytes != len(content) || work.journalBytes > len(content)/100 {
		t.Errorf("%d bytes took %+v", len(content), work)
	}
	to.losePower(1)
	to.expect(head(1), 0, 0, content)
}

// A part that was read ahead is sent only if it is current and intact.
func TestReadAheadIsCurrent(t *testing.T) {
	t.Parallel()
	r, of := newRig(t), partOf(layerOf(ref10, 1), 0)
	r.apply(writeOp(ref10, 1, 0, distinct(1, part)))
	r.save()
	before := r.ReadAhead(t.Context(), []chunk.Part{of})
	defer before.Close()
	r.apply(writeOp(ref10, 1, 0, stamped(99, 1)))
	after := r.ReadAhead(t.Context(), []chunk.Part{of}) // the new block is only in memory
	defer after.Close()
	for _, ahead := range []*ReadAhead{before, after} {
		c, _, err := ahead.Differ(of, chunk.Outline{})
		must(t, err)
		if stamp := stampOf(blockOf(c.Content, 0)); stamp != 99 {
			t.Errorf("the copy has stamp %d, want 99", stamp)
		}
	}
	r.save()
	r.disk.Corrupt(files.SlotFile, 5*chunk.BlockSize)
	corrupt := r.ReadAhead(t.Context(), []chunk.Part{of})
	defer corrupt.Close()
	if _, _, err := corrupt.Differ(of, chunk.Outline{}); !errors.Is(err, ErrDamaged) {
		t.Errorf("Differ of a corrupt part = %v", err)
	}
}
