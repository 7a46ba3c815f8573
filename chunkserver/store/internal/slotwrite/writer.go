// Package slotwrite writes large data once instead of twice. The data goes to free slots, and its journal record holds
// only checksums and slot numbers. Small writes would gain nothing, because writing the data and then the record takes
// two disk round trips.
//
// Writes that arrive while the drive is busy form a batch. One sync makes its data durable, and then one write of the
// journal makes its records durable. The writes use O_DIRECT: clients cache what they write, and a second copy in the
// page cache would evict data that is being read.
//
// # Invariants
//
//   - Data is durable in its slots before a record refers to them.
//   - An overwrite goes to other slots, so a slot matches its record for as long as that can be replayed or resent
//     (see package blockspace).
//   - Each write releases its records exactly once. If its data is not in its slots, those are freed, and the records
//     include the data.
//   - A full disk sends the data to the journal. Any other error, and any failed sync, stops the store before the
//     records are released.
package slotwrite

import (
	"errors"
	"math"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/blockspace"
	"github.com/localsnap/localsnap/chunkserver/store/internal/speed"
	"github.com/localsnap/localsnap/chunkserver/store/journal"
	"github.com/localsnap/localsnap/chunkserver/store/slots"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

// Env is what a [Writer] needs from its store.
type Env struct {
	Space   Space
	Journal Journal
	Drive   func() speed.Drive
	Fail    func(error)  // stops the store
	Go      func(func()) // starts a goroutine, for which the store waits before it closes Space
}

// Space allocates and writes slots; see [blockspace.Space].
type Space interface {
	Claim(n int) []slots.ID
	Release(slot slots.ID, blocks uint64)
	WriteSlots(*blockspace.Batch) error
}

// Journal holds the records that wait for their slots; see [journal.Journal].
type Journal interface {
	Placed(a *journal.Apart, inSlots bool)
	Together(func())
}

// A Writer writes batches of slots. It is safe for concurrent use.
type Writer struct {
	env Env

	mu      sync.Mutex
	waiting []Write // not yet begun; the limit of the journal's queue bounds them
	running int     // goroutines in run. Invariant: not 0 while writes are waiting
}

// New returns a writer. It has goroutines only while it has work.
func New(env Env) *Writer { return &Writer{env: env} }

// A Write is data for claimed slots. Its records wait in the journal's queue.
type Write struct {
	Slots []slots.ID
	Data  []byte          // one part for each slot, or nil if Fill provides it
	Fill  func(to []byte) // copies the data to a buffer
	// Placed releases the records. If inSlots is false, they must include the data.
	Placed func(inSlots bool)
	// applied is closed when all records of a request are applied or have failed. Only the request's last
	// write has it, because the others may be in an earlier batch.
	applied <-chan struct{}
}

func (w *Write) bytes() int { return len(w.Slots) * chunk.PartSize }

// Signaling returns a callback that calls done, and a channel that it closes. [Writer.Start] takes that channel.
func Signaling(done func(error)) (func(error), <-chan struct{}) {
	called := make(chan struct{})
	return func(err error) {
		close(called)
		done(err)
	}, called
}

// Start executes the writes of one request in the background. The journal must have accepted their records, which
// keeps the store from closing.
func (w *Writer) Start(applied <-chan struct{}, writes ...Write) {
	writes[len(writes)-1].applied = applied
	limit := w.env.Drive().SlotWriters()

	w.mu.Lock()
	defer w.mu.Unlock() // no other goroutine may complete the writes before the store counts the new one
	w.waiting = append(w.waiting, writes...)
	for range min(len(writes), limit-w.running) {
		w.running++
		w.env.Go(w.run)
	}
}

// take returns a goroutine's next batch and its size. If that is empty, the goroutine must end.
func (w *Writer) take(d speed.Drive) (batch []Write, bytes int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.waiting) == 0 || w.running > d.SlotWriters() {
		w.running--
		return nil, 0
	}
	for len(w.waiting) > 0 && bytes < d.SlotBatchBytes() {
		batch = append(batch, w.waiting[0])
		bytes += w.waiting[0].bytes()
		w.waiting[0] = Write{}
		w.waiting = w.waiting[1:]
	}
	return batch, bytes
}

// run writes batches until the queue is empty.
func (w *Writer) run() {
	for {
		d := w.env.Drive()
		batch, bytes := w.take(d)
		if batch == nil {
			return
		}
		inSlots := !d.PrefersJournal(bytes) && w.writeSlots(batch)
		w.env.Journal.Together(func() {
			for _, write := range batch {
				if !inSlots {
					w.Release(write.Slots)
				}
				write.Placed(inSlots)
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
func (w *Writer) writeSlots(batch []Write) bool {
	var content blockspace.Batch
	for _, write := range batch {
		data := write.Data
		if data == nil || !vfs.IsWhole(data) {
			data = buffer.Take(write.bytes())
			defer buffer.Give(data)
			write.Fill(data)
		}
		content.Add(write.Slots, data)
	}
	err := w.env.Space.WriteSlots(&content)
	full := errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT)
	if err != nil && !full || errors.Is(err, blockspace.ErrSync) {
		w.env.Fail(err)
	}
	return err == nil
}

// Release frees claimed slots.
func (w *Writer) Release(in []slots.ID) {
	for _, slot := range in {
		w.env.Space.Release(slot, math.MaxUint64)
	}
}
