package store

import (
	"errors"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/blockspace"
	"github.com/localsnap/localsnap/chunkserver/store/internal/speed"
	"github.com/localsnap/localsnap/chunkserver/store/slots"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

// Slot writes that arrive while the drive is busy form a batch. One sync makes its data durable, and
// then one write of the journal makes its records durable.

// A slotWrite is data for claimed slots. Its records wait in the journal's queue.
type slotWrite struct {
	slots []slots.ID
	data  []byte          // one part for each slot, or nil if fill provides it
	fill  func(to []byte) // copies the data to a buffer
	// placed releases the records. If inSlots is false, they must include the data.
	placed func(inSlots bool)
	// applied is closed when all records of a request are applied or have failed. Only the request's last
	// write has it, because the others may be in an earlier batch.
	applied <-chan struct{}
}

func (w *slotWrite) bytes() int { return len(w.slots) * chunk.PartSize }

// signaling returns a callback that calls done, and a channel that it closes.
func signaling(done func(error)) (func(error), <-chan struct{}) {
	called := make(chan struct{})
	return func(err error) {
		close(called)
		done(err)
	}, called
}

// slotQueue holds the slot writes that have not begun. The limit of the journal's queue bounds it.
type slotQueue struct {
	mu      sync.Mutex
	waiting []slotWrite
	writers int // goroutines in runSlotWrites. Invariant: not 0 while writes are waiting
}

// take returns a writer's next batch and its size. If that is empty, the writer must end.
func (q *slotQueue) take(d speed.Drive) (batch []slotWrite, bytes int) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.waiting) == 0 || q.writers > d.SlotWriters() {
		q.writers--
		return nil, 0
	}
	for len(q.waiting) > 0 && bytes < d.SlotBatchBytes() {
		batch = append(batch, q.waiting[0])
		bytes += q.waiting[0].bytes()
		q.waiting[0] = slotWrite{}
		q.waiting = q.waiting[1:]
	}
	return batch, bytes
}

// startSlotWrites executes the writes of one request in the background. The journal must have accepted
// their records, which keeps the pipeline from ending.
func (s *Store) startSlotWrites(applied <-chan struct{}, writes ...slotWrite) {
	writes[len(writes)-1].applied = applied
	q, limit := &s.slotQueue, s.speed.Drive().SlotWriters()
	q.mu.Lock()
	defer q.mu.Unlock() // no other writer may complete them before the pipeline counts the new one
	q.waiting = append(q.waiting, writes...)
	for range min(len(writes), limit-q.writers) {
		q.writers++
		s.pipeline.Go(s.runSlotWrites)
	}
}

// runSlotWrites writes batches until the queue is empty.
func (s *Store) runSlotWrites() {
	for {
		d := s.speed.Drive()
		batch, bytes := s.slotQueue.take(d)
		if batch == nil {
			return
		}
		inSlots := !d.PrefersJournal(bytes) && s.writeSlots(batch)
		s.journal.Together(func() {
			for _, w := range batch {
				if !inSlots {
					s.unclaim(w.slots)
				}
				w.placed(inSlots)
			}
		})
		if applied := batch[len(batch)-1].applied; applied != nil && d.AwaitsRecords() {
			select {
			case <-applied:
			case <-time.After(maxRecordWait):
			}
		}
	}
}

// maxRecordWait bounds a writer's wait for its records. Concurrent requests can enter the journal's queue
// and the slot queue in different orders, so the records may follow one whose data is in the next batch.
const maxRecordWait = 100 * time.Millisecond

// writeSlots durably writes a batch, and reports whether it did. If the disk is full, the data must
// go to the journal instead, which is preallocated. Any other error stops the store.
func (s *Store) writeSlots(batch []slotWrite) bool {
	var content blockspace.Batch
	for _, w := range batch {
		data := w.data
		if data == nil || !vfs.IsWhole(data) {
			data = buffer.Take(w.bytes())
			defer buffer.Give(data)
			w.fill(data)
		}
		content.Add(w.slots, data)
	}
	err := s.data.WriteSlots(&content)
	full := errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT)
	if err != nil && !full || errors.Is(err, blockspace.ErrSync) {
		s.fail(err)
	}
	return err == nil
}
