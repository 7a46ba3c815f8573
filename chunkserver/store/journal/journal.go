// Package journal is a store's write-ahead log. It holds the records of all copysets in a sequence
// of segment files.
//
// Its invariants:
//
//   - A record is durable and applied when its done callback runs. Records that arrive while a
//     batch is being written form the next batch, so one write acknowledges many records (group
//     commit).
//   - The records of one copyset stay in order of acceptance. Records of other copysets may
//     overtake them.
//   - At most one batch is in flight, so only the last batch can be torn. A bad record followed by
//     a later batch is corruption, and so is a single flipped bit. [Journal.Replay] salvages what it can
//     without changing any file (damage.go).
//   - Data that a killed process left only in the page cache is synced before replay relies on it
//     (readSegment).
//   - After replay, a mark record makes the end of the journal the end of a batch
//     ([Journal.Resume]).
//   - The end position saved at a clean shutdown is deleted before anything is written after it
//     ([End]).
//   - Each segment has one place, which the store records before the segment gets a record (move.go).
//   - No record after a hole is ever replayed (hole.go).
package journal

import (
	"errors"
	"fmt"
	"os"
	"slices"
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

// Position is a byte offset in a journal segment.
type Position struct {
	Segment uint64
	Off     int64
}

// Before reports whether p precedes q.
func (p Position) Before(q Position) bool {
	return p.Segment < q.Segment || p.Segment == q.Segment && p.Off < q.Off
}

func (p Position) String() string {
	return fmt.Sprintf("offset %d of %s", p.Off, SegmentName(p.Segment))
}

const (
	// maxBatch is the largest batch in bytes. It bounds the latency that one batch adds to the
	// next.
	maxBatch = 4 << 20
	// minSegment is the smallest segment in bytes, which holds a few blocks.
	minSegment = 32 << 10
	// maxSegment is the largest segment in bytes. Replay reads a whole segment into memory.
	maxSegment = 1 << 30
)

// Journal is the write-ahead log of one store.
//
// The commit point of a batch is the return of [vfs.Log.Await].
type Journal struct {
	own    *home // on the store's drive
	route  atomic.Pointer[route]
	drive  Drive // may be nil
	store  uuid.UUID
	length int64 // of a segment
	queue  *queue

	spares     chan spare      // the next segments, preallocated by makeSegments
	hurry      chan struct{}   // ends a pause of the preallocation
	stopMaking func() upcoming // ends makeSegments; nil before startMaking

	backlog atomic.Int64  // bytes written since the last checkpoint, including data in slots
	written atomic.Uint64 // bytes written since the journal was opened
	syncs   meter.Durations

	latencies latencies
	created   time.Time
	submitted atomic.Int64 // time from created to the submission of the batch in flight; 0 if there is none

	found replay // result of Replay, for Resume

	beginning turn.Task     // calls beginNext at the end of an appender's turn
	deferred  chan struct{} // holds a token if submitDeferred may have work
	gathering atomic.Int32  // calls of Together in progress

	writing sync.Mutex // guards writer; only Run and submitDeferred may block while holding it
	writer  struct {
		do       *Duties // Run's argument; nil unless Run is running
		segment  *segment
		first    uint64        // earlier segments get no more batches, because the journal is moving
		off      int64         // Invariant: block-aligned offset of the next batch
		chain    uint32        // header checksum of the last record
		batch    uint64        // number of the last batch
		buffer   []byte        // aligned buffer in which batches are assembled
		inFlight []*item       // the batch that has left the queue and is not yet durable
		begun    time.Time     // when inFlight was submitted; zero until then
		waited   time.Duration // duration of the submission
		err      error         // why inFlight could not be submitted
	}

	mu   sync.Mutex
	live []uint64      // segments in use, ascending; the last is being written
	last atomic.Uint64 // the last of live
}

// Options configures a journal.
type Options struct {
	SegmentBytes int64  // result of SegmentLength when the journal was created
	QueueBytes   int64  // bytes accepted but not yet applied before appends block
	Spared       int    // maximum number of spare segments
	Ahead        vfs.FS // file system on which segments are preallocated
	Drive        Drive  // if it is nil, seeks count as cheap
	Budget       Budget // if it is nil, there is no limit
	Route        Route  // the other fields apply to the store's drive
}

// A Budget limits the space of a journal.
type Budget interface {
	// Room returns the bytes that new segments may take, or how many the store lacks as a negative number.
	Room() int64
}

// Drive describes the drive that a journal is on.
type Drive interface {
	// Seeks reports whether each change of position is costly.
	Seeks() bool
}

// SegmentLength rounds n up to whole blocks, and returns an error if that is not a valid segment
// length.
func SegmentLength(n int64) (int64, error) {
	length := align(n, chunk.BlockSize)
	if length < minSegment || length > maxSegment {
		return 0, fmt.Errorf("%w: journal segments of %d bytes", chunk.ErrInvalid, n)
	}
	return length, nil
}

// Create creates an empty journal in fs, replacing any existing one, and returns its start
// position.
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

// New returns the journal of a store in fs. The caller must call Replay next.
func New(fs vfs.FS, store uuid.UUID, opts Options) *Journal {
	j := &Journal{
		own:   &home{fs: fs, ahead: opts.Ahead, room: unlimited, length: opts.SegmentBytes},
		drive: opts.Drive, store: store, length: opts.SegmentBytes, created: time.Now(),
		queue:  newQueue(opts.QueueBytes, opts.SegmentBytes-segmentHeader-chunk.BlockSize),
		spares: make(chan spare), hurry: make(chan struct{}), deferred: make(chan struct{}, 1),
	}
	if opts.Budget != nil {
		j.own.room = opts.Budget.Room
	}
	j.route.Store(&route{old: j.homeIn(opts.Route.Old), new: j.homeIn(opts.Route.New), from: opts.Route.From})
	j.writer.first = opts.Route.From
	j.beginning.Do = j.beginNext
	j.SetSpared(opts.Spared)
	return j
}

// SetSpared changes Options.Spared. The next Release deletes the surplus.
func (j *Journal) SetSpared(n int) { j.own.spared.Store(int64(n)) }

// ExtraBytes returns the space that the journal takes on the drive, beyond the segment that it writes and the next.
func (j *Journal) ExtraBytes() uint64 { return uint64(max(0, j.own.allocated.Load()-2*j.length)) }

// Load returns an upper bound on the space needed to apply the queued records.
func (j *Journal) Load() chunk.Room { return j.queue.load() }

// Written returns the number of bytes written since the journal was opened.
func (j *Journal) Written() uint64 { return j.written.Load() }

// Backlog returns the bytes written since the last checkpoint, including data in slots. It is an
// upper bound on what a restart would replay.
func (j *Journal) Backlog() int64 { return j.backlog.Load() }

// Checkpointed subtracts the bytes that a checkpoint covered from the backlog.
func (j *Journal) Checkpointed(bytes int64) { j.backlog.Add(-bytes) }

// Syncs returns the latency distribution of batch writes.
func (j *Journal) Syncs() meter.Distribution { return j.syncs.Seen() }

// Duties holds the callbacks of [Journal.Run].
type Duties struct {
	// Ready returns an error if the next batch must not be written. grows is true if applying it
	// may allocate space.
	Ready func(grows bool) error
	// Execute applies a durable record. Its result goes to the record's done callback.
	Execute func(*Record) error
	// Executed is called after each batch.
	Executed func()
	// Fail is called if a batch could not be written.
	Fail func(error)
}

// Run writes accepted records in batches, applies them and calls their callbacks, until
// [Journal.Refuse] has been called and the queue is empty. It applies each batch while the disk
// writes the next.
//
// If the journal is idle, the appending goroutine forms the batch, and submitDeferred submits it. The appender has
// work for other drives too, and any submission can wait, for example while the file system is frozen.
func (j *Journal) Run(do Duties) {
	j.serve(&do)
	defer j.serve(nil)
	var submitter sync.WaitGroup
	defer submitter.Wait()
	stop := make(chan struct{})
	defer close(stop)
	submitter.Go(func() { j.submitDeferred(stop) })
	w := &j.writer
	var durable []*item
	for {
		j.writing.Lock()
		more := true
		if w.inFlight == nil && j.gathering.Load() == 0 {
			w.inFlight, more = j.queue.next(min(maxBatch, j.queue.longest))
		}
		if w.inFlight != nil && w.begun.IsZero() && w.err == nil {
			if !j.fits(batchBytes(w.inFlight)) { // the next segment may not exist yet
				j.execute(durable, do)
				durable = nil
			}
			w.err = j.submit()
		}
		idle, err := w.inFlight == nil, w.err
		j.writing.Unlock()

		j.execute(durable, do)
		durable = nil
		if idle && !more {
			return
		}
		if idle && j.queue.fresh.Load() && j.gathering.Load() == 0 {
			continue // it arrived while Run held the lock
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

// serve sets the callbacks, or clears them if do is nil.
func (j *Journal) serve(do *Duties) {
	j.writing.Lock()
	defer j.writing.Unlock()
	j.writer.do = do
}

// ended removes and returns the in-flight batch. If the batch is durable, it records the latency,
// counting from when Run started to wait.
func (j *Journal) ended(since time.Time, durable bool) []*item {
	j.writing.Lock()
	defer j.writing.Unlock()
	w := &j.writer
	if durable {
		if w.begun.After(since) {
			since = w.begun
		}
		j.syncs.Add(w.waited + time.Since(since))
		// Latency counts from the submission. Otherwise a drive would look fast whenever its write-back
		// delays Run until the write has ended.
		j.latencies.add(w.waited+time.Since(w.begun), batchBytes(w.inFlight))
	}
	j.submitted.Store(0)
	items := w.inFlight
	w.inFlight, w.begun, w.err = nil, time.Time{}, nil
	return items
}

// maxFirstBatch is the largest batch, in bytes, that an appending goroutine forms for an idle journal.
const maxFirstBatch = 256 << 10

// beginNext starts the write of the first queued records if the journal is idle.
func (j *Journal) beginNext() { j.beginBatch(maxFirstBatch) }

// beginBatch passes a batch of up to limit bytes to submitDeferred if the journal is idle. It never blocks.
func (j *Journal) beginBatch(limit int64) {
	w := &j.writer
	for j.queue.fresh.Load() && j.gathering.Load() == 0 && j.writing.TryLock() {
		if w.do == nil || w.inFlight != nil { // Run checks the queue when the write completes
			j.writing.Unlock()
			return
		}
		var more bool
		w.inFlight, more = j.queue.next(min(limit, j.queue.longest))
		switch bytes := batchBytes(w.inFlight); {
		case !more, !j.fits(bytes):
			w.segment.log.Rouse()
		case bytes == 0:
		default:
			select {
			case j.deferred <- struct{}{}:
			default:
			}
		}
		j.writing.Unlock()
	}
}

// submitDeferred submits the batches of beginBatch, until stop is closed. They must not wait
// for Run, which may be applying the previous batch for as long as a step of a write-back takes.
func (j *Journal) submitDeferred(stop <-chan struct{}) {
	w := &j.writer
	for {
		select {
		case <-stop:
			return
		case <-j.deferred:
		}
		j.writing.Lock()
		unsubmitted := w.inFlight != nil && w.begun.IsZero() && w.err == nil
		switch {
		case !unsubmitted: // Run has already submitted the batch
		case j.fits(batchBytes(w.inFlight)):
			if w.err = j.submit(); w.err != nil {
				w.segment.log.Rouse()
			}
		default: // the journal has begun to move to another device, and only Run may change the segment
			w.segment.log.Rouse()
		}
		j.writing.Unlock()
		j.beginNext() // submit the records that appenders queued while this goroutine held writing
	}
}

// submit starts writing the in-flight batch. writing must be held.
func (j *Journal) submit() error {
	w := &j.writer
	if err := w.do.Ready(slices.ContainsFunc(w.inFlight, (*item).grows)); err != nil {
		return err
	}
	began := time.Now()
	j.submitted.Store(int64(began.Sub(j.created)) + 1)
	if err := j.begin(w.inFlight); err != nil {
		return err
	}
	w.begun = time.Now()
	w.waited = w.begun.Sub(began)
	return nil
}

// execute applies a batch and calls its callbacks. After a failed write, do.Execute returns the
// failure instead.
func (j *Journal) execute(items []*item, do Duties) {
	if len(items) == 0 {
		return
	}
	var bytes int64
	for _, it := range items {
		bytes += it.queued
		err := do.Execute(&it.Record)
		// The callback lets the client send its next write. By then this record's space must not count twice.
		j.queue.applied(it)
		it.op.Unpin()
		if it.done != nil {
			it.done(err)
		}
		it.free()
	}
	turn.End() // send the replies that the callbacks queued
	j.queue.release(items, bytes)
	do.Executed()
}

// Refuse stops accepting records. Later calls that add records return err.
func (j *Journal) Refuse(err error) {
	j.queue.close(err)
	j.beginNext()
}

// HoldIf blocks appends if full returns true, and unblocks them otherwise. Call it whenever the
// result may have changed.
func (j *Journal) HoldIf(full func() bool) { j.queue.holdIf(full) }

// Close stops preallocation and closes the current segment. [Journal.Run] must have returned.
func (j *Journal) Close() error {
	if j.stopMaking != nil {
		if next := j.stopMaking(); next.ready != nil {
			next.ready.log.Close() // it has no records
		}
	}
	return j.closeSegment()
}

func (j *Journal) closeSegment() error {
	segment := j.writer.segment
	if segment == nil {
		return nil
	}
	j.writer.segment = nil // closed even if Close fails
	return segment.log.Close()
}

// write writes items as one batch and waits until they are durable. Run must not be running.
func (j *Journal) write(items []*item) error {
	err := j.begin(items)
	for ended := false; !ended && err == nil; {
		ended, err = j.writer.segment.log.Await()
	}
	if err != nil {
		return fmt.Errorf("write journal: %w", err)
	}
	return nil
}

// begin encodes items as one batch and submits the write.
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
	end, queued := int64(0), int64(0)
	for _, it := range items {
		queued += it.queued
		it.Batch, it.chain = w.batch, w.chain
		it.At = Position{w.segment.number, w.off + end}
		w.chain = it.put(it.head, w.segment.seed)
		dst := w.buffer[end : end+it.size()]
		n := copy(dst, it.head)
		n += copy(dst[n:], it.data)
		clear(dst[n:])
		end += it.size()
	}
	clear(w.buffer[end:bytes])
	if w.segment.sparse {
		if err := j.allocate(w.segment.number, w.off, bytes); err != nil {
			return err
		}
	}
	if err := w.segment.log.Begin(w.off, w.buffer[:bytes]); err != nil {
		return err
	}
	w.off += bytes
	j.backlog.Add(max(bytes, queued))
	j.written.Add(uint64(bytes))
	return nil
}

// fits reports whether a batch fits in the current segment. writing must be held.
func (j *Journal) fits(bytes int64) bool {
	return j.writer.off+bytes <= j.length && j.Last() >= j.writer.first
}

// batchBytes returns the padded size of items as one batch.
func batchBytes(items []*item) int64 {
	var bytes int64
	for _, it := range items {
		bytes += it.size()
	}
	return align(bytes, chunk.BlockSize)
}

// roll switches to the next segment.
func (j *Journal) roll() error {
	next := j.awaitSpare()
	if next.err != nil {
		next = j.awaitSpare() // retry: the disk may have been full only during preallocation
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
	j.last.Store(next.segment.number)
	return nil
}

// Release frees the segments before number. The durable metadata must already record number as the
// first segment.
func (j *Journal) Release(number uint64) error {
	j.mu.Lock()
	defer j.mu.Unlock()
	for len(j.live) > 1 && j.live[0] < number {
		switch h := j.homeOf(j.live[0]); {
		case h.device && h != j.route.Load().new: // the journal is leaving this device, which may have failed
		case seriesOf(j.live[0]) != seriesOf(number):
			h.keepAbandoned(j.live[0])
		default:
			if err := h.discard(j.live[0]); err != nil {
				return err
			}
		}
		j.live = j.live[1:]
	}
	return errors.Join(j.own.trim(), j.route.Load().new.trim())
}

// MissingSegment returns a segment in use whose file another program has deleted, or "".
func (j *Journal) MissingSegment() (name string, onDevice bool) {
	j.mu.Lock() // so that no segment is freed meanwhile
	defer j.mu.Unlock()
	for _, number := range j.live {
		h := j.homeOf(number)
		if _, err := h.fs.Links(SegmentName(number)); errors.Is(err, os.ErrNotExist) {
			return SegmentName(number), h.device
		}
	}
	return "", false
}

// read returns the record and payload at a position that is known to hold an entry. The data of a write
// may be corrupt.
func (j *Journal) read(at Position) (Record, []byte, error) {
	name := SegmentName(at.Segment)
	file, err := j.homeOf(at.Segment).fs.Open(name)
	if err != nil {
		return Record{}, nil, fmt.Errorf("read journal: %w", err)
	}
	defer file.Close()
	header := make([]byte, recordHeader)
	if _, err := readAround(file, header, at.Off); err != nil {
		return Record{}, nil, fmt.Errorf("read journal: %w", err)
	}
	r, _, ok := mendHeader(header, segmentSeed(j.store, at.Segment))
	if !ok || at.Off+r.size() > j.length {
		return Record{}, nil, damagedAt(at)
	}
	r.At = at
	payload := make([]byte, r.payloadLen)
	if _, err := readAround(file, payload, at.Off+recordHeader); err != nil {
		return Record{}, nil, fmt.Errorf("read journal: %w", err)
	}
	r.mendPayload(payload)
	if r.Damage == CorruptPayload {
		return Record{}, nil, damagedAt(at)
	}
	return r, payload, nil
}

// Entry returns the entry at a position that is known to hold one. If the data is in slots, it
// returns their numbers instead of the data. The caller must verify the data.
func (j *Journal) Entry(at Position) (chunk.Entry, []slots.ID, error) {
	r, payload, err := j.read(at)
	if err != nil {
		return chunk.Entry{}, nil, err
	}
	return r.entry(payload)
}

// Keep copies entries to the end of the journal so that their segments can be released, and waits
// until the copies are durable.
func (j *Journal) Keep(places []Position) error {
	written := make(chan error, len(places))
	for _, at := range places {
		r, payload, err := j.read(at)
		if err != nil {
			return err
		}
		r.flags, r.Damage = flagKept|r.flags&flagInSlots, Intact
		it := newItem()
		it.head = append(it.head, payload...)
		it.fill(r, nil, nil)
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
func (j *Journal) Last() uint64 { return j.last.Load() }

func damagedAt(at Position) error { return fmt.Errorf("%w: record at %v", chunk.ErrDamaged, at) }
