// Package journal is the write-ahead log of a store: records of all copysets, in
// segments that are written one after the other.
//
// What must hold:
//
//   - A record is durable, and executed, when its done is called. What arrives while
//     a batch is being written becomes the next batch: so one write acknowledges many
//     records.
//   - The records of a copyset keep the order in which they were accepted. Those of others
//     may pass them.
//   - There is never more than one batch under way. So only the last one can be torn. A
//     bad record with a later batch behind it is damage: [Journal.Replay] says so, and
//     changes nothing.
//   - What a process that was killed has left in memory only is made durable before
//     anything is concluded from it (readSegment).
//   - The end that is found is marked, so that it is the end of a batch
//     ([Journal.Resume]).
//   - The end that a store saves when it is closed is forgotten before anything is written
//     behind it ([End]).
package journal

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/meter"
	"github.com/localsnap/localsnap/chunkserver/store/slots"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
	"github.com/localsnap/localsnap/chunkserver/turn"
)

// Position is a place in the journal: a byte of a segment.
type Position struct {
	Segment uint64
	Off     int64
}

// Before reports whether p lies before q.
func (p Position) Before(q Position) bool {
	return p.Segment < q.Segment || p.Segment == q.Segment && p.Off < q.Off
}

func (p Position) String() string {
	return fmt.Sprintf("offset %d of %s", p.Off, SegmentName(p.Segment))
}

const (
	// maxBatch bounds what is written at once, so that those who come last do not wait
	// long for the first.
	maxBatch = 4 << 20
	// minSegment is the length of a segment that holds a few blocks.
	minSegment = 32 << 10
	// maxSegment bounds the memory that reading a segment takes.
	maxSegment = 1 << 30
)

// Journal is the journal of one store.
//
// Commit point: a batch is durable when the Await of its log has returned.
type Journal struct {
	fs     vfs.FS
	ahead  vfs.FS // the same, but without the reserve: for what is not needed yet
	store  uuid.UUID
	length int64 // of a segment
	spared int   // how many unused segments are kept for reuse
	queue  *queue

	spares chan spare     // the segments that follow, made ahead by makeSegments
	stop   chan struct{}  // closed to end makeSegments
	making sync.WaitGroup // makeSegments

	backlog atomic.Int64  // bytes written since the last checkpoint, with data that lies apart
	written atomic.Uint64 // bytes, since the journal was opened
	syncs   meter.Durations

	found replay // by Replay, for Resume

	beginning turn.Task // beginNext

	writing sync.Mutex // guards what follows; nothing is waited for under it but by Run
	writer  struct {
		do      *Duties // given to Run; nil while that does not run
		segment *segment
		off     int64         // Invariant: where the next batch begins; a multiple of the block size
		chain   uint32        // header checksum of the last record
		batch   uint64        // number of the last batch
		buffer  []byte        // by vfs.Buffer: where batches are put together
		under   []*item       // the batch that was taken from the queue and is not durable yet
		begun   time.Time     // when under was with the disk; zero if it isn't
		waited  time.Duration // for the disk until then
		err     error         // why under could not be begun
	}

	mu   sync.Mutex
	live []uint64 // segments in use, ascending; the last is being written
	free []string // files that may become segments
}

type spare struct {
	segment *segment
	err     error
}

// Options say how a journal is kept.
type Options struct {
	SegmentBytes int64  // as SegmentLength returned when it was made
	QueueBytes   int64  // of records accepted and not yet executed, before others wait
	Spared       int    // unused segments that are kept for reuse
	Ahead        vfs.FS // on which segments are made that are not needed yet
}

// SegmentLength returns the length of segments that have n bytes, nearly.
func SegmentLength(n int64) (int64, error) {
	length := align(n, chunk.BlockSize)
	if length < minSegment || length > maxSegment {
		return 0, fmt.Errorf("%w: journal segments of %d bytes", chunk.ErrInvalid, n)
	}
	return length, nil
}

// Create makes a journal for a store in fs, in place of any other, and returns where it
// begins.
func Create(fs vfs.FS, store uuid.UUID, segmentBytes int64) (Position, error) {
	if err := fs.Mkdir(Dir); err != nil {
		return Position{}, err
	}
	leftovers, err := fs.List(Dir)
	if err != nil {
		return Position{}, err
	}
	for _, name := range leftovers {
		if err := fs.Remove(Dir + "/" + name); err != nil {
			return Position{}, err
		}
	}
	segment, err := makeSegment(fs, store, 1, segmentBytes, "", atOnce)
	if err != nil {
		return Position{}, err
	}
	return Position{1, segmentHeader}, segment.log.Close()
}

// New returns the journal of a store in fs. Replay must follow.
func New(fs vfs.FS, store uuid.UUID, opts Options) *Journal {
	j := &Journal{
		fs: fs, ahead: opts.Ahead, store: store, length: opts.SegmentBytes, spared: opts.Spared,
		queue:  newQueue(opts.QueueBytes, opts.SegmentBytes-segmentHeader-chunk.BlockSize),
		spares: make(chan spare), stop: make(chan struct{}),
	}
	j.beginning.Do = j.beginNext
	return j
}

// Load is what the records take that are accepted and not yet executed, at most.
func (j *Journal) Load() chunk.Room { return j.queue.load() }

// Written returns the number of bytes written since the journal was opened.
func (j *Journal) Written() uint64 { return j.written.Load() }

// Backlog returns the number of bytes that were written since the last checkpoint, data that
// lies apart included: a restart would replay no more.
func (j *Journal) Backlog() int64 { return j.backlog.Load() }

// Checkpointed takes off the backlog what a checkpoint has covered.
func (j *Journal) Checkpointed(bytes int64) { j.backlog.Add(-bytes) }

// Syncs tells how long batches took to become durable.
func (j *Journal) Syncs() meter.Distribution { return j.syncs.Seen() }

// Duties are what somebody does who has a journal written.
type Duties struct {
	// Ready returns why no batch can be written now, if so. Executing one that grows may
	// take room.
	Ready func(grows bool) error
	// Execute does what a durable record says. Whoever waits for it is told the error.
	Execute func(*Record) error
	// Executed is called behind each batch.
	Executed func()
	// Fail is told that a batch could not be written.
	Fail func(error)
}

// Run has written what is accepted, batch by batch, has it executed and tells those who wait
// for it, until [Journal.Refuse] has been called and nothing is left. While the disk
// writes a batch, the one before is executed.
//
// The goroutine that brings a record begins to write it if nothing is being written: to wake Run for
// that would take longer. So Run is woken only when the disk is done; and for what may have to wait
// before it can be begun.
func (j *Journal) Run(do Duties) {
	j.serve(&do)
	defer j.serve(nil)
	w := &j.writer
	var durable []*item
	for {
		j.writing.Lock()
		more := true
		if w.under == nil {
			w.under, more = j.queue.next(min(maxBatch, j.queue.longest))
		}
		if w.under != nil && w.begun.IsZero() && w.err == nil {
			if !j.fits(batchBytes(w.under)) { // the next segment may have to be made first
				j.execute(durable, do)
				durable = nil
			}
			w.err = j.beginUnder()
		}
		idle, err := w.under == nil, w.err
		j.writing.Unlock()

		j.execute(durable, do)
		durable = nil
		if idle && !more {
			return
		}
		if idle && j.queue.fresh.Load() {
			continue // it came while nobody else could begin it
		}
		waits := time.Now()
		if err == nil {
			var ended bool
			if ended, err = w.segment.log.Await(); !ended && err == nil {
				continue
			}
		}
		if err != nil {
			do.Fail(fmt.Errorf("write journal: %w", err))
		}
		durable = j.ended(waits, err == nil)
	}
}

// serve notes for whom the journal is written, nil for nobody.
func (j *Journal) serve(do *Duties) {
	j.writing.Lock()
	defer j.writing.Unlock()
	j.writer.do = do
}

// ended returns the batch that was under way. If it is durable Run has waited for that since some
// time.
func (j *Journal) ended(since time.Time, durable bool) []*item {
	j.writing.Lock()
	defer j.writing.Unlock()
	w := &j.writer
	if durable {
		if w.begun.After(since) {
			since = w.begun
		}
		j.syncs.Add(w.waited + time.Since(since))
	}
	items := w.under
	w.under, w.begun, w.err = nil, time.Time{}, nil
	return items
}

// prompt bounds the bytes that the goroutine which brings them begins to write.
const prompt = 64 << 10

// beginNext begins to write what has come, if nothing is being written. What would take long it
// leaves to Run.
func (j *Journal) beginNext() {
	w := &j.writer
	for j.queue.fresh.Load() && j.writing.TryLock() {
		if w.do == nil || w.under != nil { // Run looks when that is done
			j.writing.Unlock()
			return
		}
		var more bool
		w.under, more = j.queue.next(min(prompt, j.queue.longest))
		if bytes := batchBytes(w.under); bytes > 0 && bytes <= prompt && j.fits(bytes) {
			w.err = j.beginUnder()
		}
		if !more || w.under != nil && w.begun.IsZero() {
			w.segment.log.Rouse()
		}
		j.writing.Unlock()
	}
}

// beginUnder begins to write what was taken. writing must be held.
func (j *Journal) beginUnder() error {
	w := &j.writer
	if err := w.do.Ready(slices.ContainsFunc(w.under, (*item).grows)); err != nil {
		return err
	}
	began := time.Now()
	if err := j.begin(w.under); err != nil {
		return err
	}
	w.begun = time.Now()
	w.waited = w.begun.Sub(began)
	return nil
}

// execute has a batch executed that is durable, unless writing it has failed.
func (j *Journal) execute(items []*item, do Duties) {
	if len(items) == 0 {
		return
	}
	var bytes int64
	for _, it := range items {
		bytes += it.room
		err := do.Execute(&it.Record)
		it.op.Unpin()
		if it.done != nil {
			it.done(err)
		}
		it.free()
	}
	turn.End() // what all that has led to is sent now
	j.queue.release(items, bytes)
	do.Executed()
}

// Refuse ends the journal: err is what everybody gets who comes from now on.
func (j *Journal) Refuse(err error) {
	j.queue.close(err)
	j.beginNext()
}

// HoldIf has everybody wait while full returns true. It is to be called whenever that may
// have changed.
func (j *Journal) HoldIf(full func() bool) { j.queue.holdIf(full) }

// Close closes the segment that is written, when [Journal.Run] has returned.
func (j *Journal) Close() error {
	close(j.stop)
	j.making.Wait()
	return j.closeSegment()
}

func (j *Journal) closeSegment() error {
	segment := j.writer.segment
	if segment == nil {
		return nil
	}
	j.writer.segment = nil // closed, also if that fails
	return segment.log.Close()
}

// write makes items durable as one batch, while nobody runs the journal.
func (j *Journal) write(items []*item) error {
	err := j.begin(items)
	if err == nil {
		_, err = j.writer.segment.log.Await()
	}
	if err != nil {
		return fmt.Errorf("write journal: %w", err)
	}
	return nil
}

// begin begins to write items as one batch.
func (j *Journal) begin(items []*item) error {
	bytes := batchBytes(items)
	w := &j.writer
	if !j.fits(bytes) {
		if err := j.roll(); err != nil {
			return err
		}
	}
	w.batch++
	items[len(items)-1].flags |= flagLast
	if int64(len(w.buffer)) < bytes {
		w.buffer = vfs.Buffer(bytes)
	}
	end, room := int64(0), int64(0)
	for _, it := range items {
		room += it.room
		it.Batch, it.chain = w.batch, w.chain
		it.At = Position{w.segment.number, w.off + end}
		w.chain = it.put(it.head, w.segment.seed)
		place := w.buffer[end : end+it.size()]
		n := copy(place, it.head)
		n += copy(place[n:], it.data)
		clear(place[n:])
		end += it.size()
	}
	clear(w.buffer[end:bytes])
	if err := w.segment.log.Begin(w.off, w.buffer[:bytes]); err != nil {
		return err
	}
	w.off += bytes
	j.backlog.Add(max(bytes, room))
	j.written.Add(uint64(bytes))
	return nil
}

// fits reports whether a batch has room in the segment that is written.
func (j *Journal) fits(bytes int64) bool { return j.writer.off+bytes <= j.length }

// batchBytes is what items take as one batch.
func batchBytes(items []*item) int64 {
	var bytes int64
	for _, it := range items {
		bytes += it.size()
	}
	return align(bytes, chunk.BlockSize)
}

// roll goes on with the next segment.
func (j *Journal) roll() error {
	next := <-j.spares
	if next.err != nil {
		next = <-j.spares // made now: the disk may have been full only when it was tried ahead
	}
	if next.err != nil {
		return next.err
	}
	if err := j.closeSegment(); err != nil {
		next.segment.log.Close()
		return fmt.Errorf("close journal segment: %w", err)
	}
	j.writer.segment, j.writer.off = next.segment, segmentHeader
	j.mu.Lock()
	j.live = append(j.live, next.segment.number)
	j.mu.Unlock()
	return nil
}

// makeSegments makes one segment ahead, from number on, until stop is closed. When it has
// failed it tries again as soon as somebody has heard of that.
func (j *Journal) makeSegments(number uint64) {
	recycle, fs := "", j.ahead
	for {
		if recycle == "" {
			recycle = j.reusable()
		}
		began := j.written.Load()
		segment, err := makeSegment(fs, j.store, number, j.length, recycle, func(made int64) error { return j.rest(made, began) })
		select {
		case j.spares <- spare{segment, err}:
			if err == nil {
				number, recycle, fs = number+1, "", j.ahead
			} else {
				fs = j.fs
			}
		case <-j.stop:
			if err == nil {
				segment.log.Close()
			}
			return
		}
	}
}

// restPeriod is the time between two pieces of a segment that is made ahead. If all went to the
// disk at once, others would wait behind it.
const restPeriod = 8 * time.Millisecond

// atOnce is for a segment that somebody waits for.
func atOnce(int64) error { return nil }

var errStopped = errors.New("the journal is closed")

// rest waits, if so much of a segment has been made since began bytes were written to the journal
// that it will be there in time. It fails if there is no need for it any more.
func (j *Journal) rest(made int64, began uint64) error {
	pause := time.Duration(0)
	if int64(j.written.Load()-began) <= made/2 {
		pause = restPeriod
	}
	select {
	case <-j.stop:
		return errStopped
	case <-time.After(pause):
		return nil
	}
}

// reusable returns the name of a file that may become a segment, or "".
func (j *Journal) reusable() string {
	j.mu.Lock()
	defer j.mu.Unlock()
	if len(j.free) == 0 {
		return ""
	}
	name := j.free[len(j.free)-1]
	j.free = j.free[:len(j.free)-1]
	return name
}

// Release frees the segments before number. The metadata must say already
// that the journal begins there.
func (j *Journal) Release(number uint64) error {
	j.mu.Lock()
	defer j.mu.Unlock()
	for len(j.live) > 1 && j.live[0] < number {
		if err := j.discard(j.live[0]); err != nil {
			return err
		}
		j.live = j.live[1:]
	}
	return nil
}

// discard takes segment number out of use. mu must be held.
func (j *Journal) discard(number uint64) error {
	name := SegmentName(number)
	free := strings.TrimSuffix(name, segmentSuffix) + freeSuffix
	if len(j.free) >= j.spared || slices.Contains(j.free, free) {
		if err := j.fs.Remove(name); err != nil {
			return fmt.Errorf("free journal segment: %w", err)
		}
		return nil
	}
	if err := j.fs.Rename(name, free); err != nil {
		return fmt.Errorf("free journal segment: %w", err)
	}
	j.free = append(j.free, free)
	return nil
}

// read returns the record at a place where an entry is known to be, with its
// payload.
func (j *Journal) read(at Position) (Record, []byte, error) {
	name := SegmentName(at.Segment)
	file, err := j.fs.Open(name)
	if err != nil {
		return Record{}, nil, fmt.Errorf("read journal: %w", err)
	}
	defer file.Close()
	header := make([]byte, recordHeader)
	if err := file.ReadAt(header, at.Off); err != nil {
		return Record{}, nil, fmt.Errorf("read journal: %w", err)
	}
	r, _, ok := parseRecord(header, segmentSeed(j.store, at.Segment))
	if !ok || at.Off+r.size() > j.length {
		return Record{}, nil, damagedAt(at)
	}
	r.At = at
	payload := make([]byte, r.payloadLen)
	if err := file.ReadAt(payload, at.Off+recordHeader); err != nil {
		return Record{}, nil, fmt.Errorf("read journal: %w", err)
	}
	if !r.holds(payload) {
		return Record{}, nil, damagedAt(at)
	}
	return r, payload, nil
}

// Entry reads the entry at a place where one is known to be, but for data that lies apart: it
// tells in which slots.
func (j *Journal) Entry(at Position) (chunk.Entry, []slots.ID, error) {
	r, payload, err := j.read(at)
	if err != nil {
		return chunk.Entry{}, nil, err
	}
	return r.entry(payload)
}

// Keep copies entries to the end of the journal, so that the segments that they are in can
// be released, and waits until the copies are durable.
func (j *Journal) Keep(places []Position) error {
	written := make(chan error, len(places))
	for _, at := range places {
		r, payload, err := j.read(at)
		if err != nil {
			return err
		}
		r.flags = flagKept | r.flags&flagApart
		it := newItem()
		it.head = append(it.head, payload...)
		it.lay(r, nil, nil)
		it.done = func(err error) { written <- err }
		if err := j.queue.insist(it); err != nil {
			return err
		}
	}
	j.beginNext()
	for range places {
		if err := <-written; err != nil {
			return err
		}
	}
	return nil
}

// Last returns the number of the newest segment in use.
func (j *Journal) Last() uint64 {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.live[len(j.live)-1]
}

func damagedAt(at Position) error { return fmt.Errorf("%w: record at %v", chunk.ErrDamaged, at) }
