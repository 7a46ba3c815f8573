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
package journal

import (
	"errors"
	"fmt"
	"math"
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
	fs     vfs.FS
	ahead  vfs.FS // fs without the reserve, for preallocation
	drive  Drive  // may be nil
	room   func() int64
	store  uuid.UUID
	length int64 // of a segment
	queue  *queue

	spared    atomic.Int64 // maximum number of spare segments
	allocated atomic.Int64 // bytes of all segments, including the spare ones

	spares chan spare     // the next segments, preallocated by makeSegments
	hurry  chan struct{}  // ends a pause of the preallocation
	stop   chan struct{}  // closed to stop makeSegments
	making sync.WaitGroup // makeSegments

	backlog atomic.Int64  // bytes written since the last checkpoint, including data in slots
	written atomic.Uint64 // bytes written since the journal was opened
	syncs   meter.Durations

	latencies latencies

	found replay // result of Replay, for Resume

	beginning turn.Task    // beginNext
	gathering atomic.Int32 // calls of Together in progress

	writing sync.Mutex // guards writer; only Run may block while holding it
	writer  struct {
		do       *Duties // Run's argument; nil unless Run is running
		segment  *segment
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
	live []uint64 // segments in use, ascending; the last is being written
	free []string // spare files that can become segments
}

type spare struct {
	segment *segment
	err     error
}

// Options configures a journal.
type Options struct {
	SegmentBytes int64  // result of SegmentLength when the journal was created
	QueueBytes   int64  // bytes accepted but not yet applied before appends block
	Spared       int    // maximum number of spare segments
	Ahead        vfs.FS // file system on which segments are preallocated
	Drive        Drive  // if it is nil, seeks count as cheap
	Budget       Budget // if it is nil, there is no limit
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
		fs: fs, ahead: opts.Ahead, drive: opts.Drive, store: store, length: opts.SegmentBytes,
		queue:  newQueue(opts.QueueBytes, opts.SegmentBytes-segmentHeader-chunk.BlockSize),
		spares: make(chan spare), hurry: make(chan struct{}), stop: make(chan struct{}),
	}
	j.room = func() int64 { return math.MaxInt64 }
	if opts.Budget != nil {
		j.room = opts.Budget.Room
	}
	j.beginning.Do = j.beginNext
	j.SetSpared(opts.Spared)
	return j
}

// SetSpared changes Options.Spared. The next Release deletes the surplus.
func (j *Journal) SetSpared(n int) { j.spared.Store(int64(n)) }

// ExtraBytes returns the space that the journal takes beyond the segment that it writes and the next.
func (j *Journal) ExtraBytes() uint64 { return uint64(max(0, j.allocated.Load()-2*j.length)) }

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
// If the journal is idle, the appending goroutine submits the write itself, which is faster than
// waking Run. Run wakes only for completions, and for submissions that may block.
func (j *Journal) Run(do Duties) {
	j.serve(&do)
	defer j.serve(nil)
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
	items := w.inFlight
	w.inFlight, w.begun, w.err = nil, time.Time{}, nil
	return items
}

// maxInline is the largest batch, in bytes, that an appending goroutine submits itself.
const maxInline = 256 << 10

// beginNext submits the first queued records if the journal is idle.
func (j *Journal) beginNext() { j.beginBatch(maxInline) }

// beginBatch submits a batch of up to limit bytes if the journal is idle. It leaves slow submissions to Run.
func (j *Journal) beginBatch(limit int64) {
	w := &j.writer
	for j.queue.fresh.Load() && j.gathering.Load() == 0 && j.writing.TryLock() {
		if w.do == nil || w.inFlight != nil { // Run checks the queue when the write completes
			j.writing.Unlock()
			return
		}
		var more bool
		w.inFlight, more = j.queue.next(min(limit, j.queue.longest))
		if bytes := batchBytes(w.inFlight); bytes > 0 && bytes <= maxInline && j.fits(bytes) {
			w.err = j.submit()
		}
		if !more || w.inFlight != nil && w.begun.IsZero() {
			w.segment.log.Rouse()
		}
		j.writing.Unlock()
	}
}

// submit starts writing the in-flight batch. writing must be held.
func (j *Journal) submit() error {
	w := &j.writer
	if err := w.do.Ready(slices.ContainsFunc(w.inFlight, (*item).grows)); err != nil {
		return err
	}
	began := time.Now()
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
	close(j.stop)
	j.making.Wait()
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
	if err == nil {
		_, err = j.writer.segment.log.Await()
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

// fits reports whether a batch fits in the current segment.
func (j *Journal) fits(bytes int64) bool { return j.writer.off+bytes <= j.length }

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
	return nil
}

// awaitSpare returns the next segment. Its preallocation does not pause while the writer waits.
func (j *Journal) awaitSpare() spare {
	for {
		select {
		case next := <-j.spares:
			return next
		case j.hurry <- struct{}{}:
		}
	}
}

// makeSegments keeps one segment preallocated, starting at number, until stop is closed. After a
// failure, it retries as soon as roll has received the error.
func (j *Journal) makeSegments(number uint64) {
	recycle, awaited := "", false
	for {
		if recycle == "" {
			recycle = j.reusable()
		}
		segment, err := j.prepare(number, recycle, awaited)
		select {
		case j.spares <- spare{segment, err}:
			awaited = err != nil
			if err == nil {
				number, recycle = number+1, ""
			}
		case <-j.stop:
			if err == nil {
				segment.log.Close()
			}
			return
		}
	}
}

// prepare is makeSegment at the pace of the journal's writes. It counts the space of a new file as that grows.
// awaited means that the writer waits for the segment, which may then use the reserve.
func (j *Journal) prepare(number uint64, recycle string, awaited bool) (*segment, error) {
	fs := j.ahead
	if awaited {
		fs = j.fs
	}
	if recycle == "" && j.room() < j.length { // see sparse.go
		if !awaited {
			return nil, fmt.Errorf("preallocate journal segment: %w", chunk.ErrNoSpace)
		}
		return j.makeSparse(number)
	}
	began, counted := j.written.Load(), int64(0)
	count := func(made int64) {
		if recycle == "" {
			j.allocated.Add(made - counted)
			counted = made
		}
	}
	segment, err := makeSegment(fs, j.store, number, j.length, recycle, func(made int64) error {
		count(made)
		return j.rest(made, began)
	})
	if err != nil {
		count(0)
		return nil, err
	}
	count(j.length)
	return segment, nil
}

// restPeriod is the pause between the writes that preallocate a segment. One large write would
// delay the journal's own.
const restPeriod = 8 * time.Millisecond

// atOnce is the pacing function for a segment that is needed immediately.
func atOnce(int64) error { return nil }

var errStopped = errors.New("the journal is closed")

// rest paces preallocation. It pauses if the made bytes are well ahead of what the journal has
// written since began. It returns an error if the journal is closed.
func (j *Journal) rest(made int64, began uint64) error {
	writes := int64(1) // between two pauses
	if j.drive != nil && j.drive.Seeks() {
		writes = 32 // each pause costs two seeks
	}
	pause := time.Duration(0)
	if int64(j.written.Load()-began) <= made/2 && made/int64(len(zeros))%writes == 0 {
		pause = time.Duration(writes) * restPeriod
	}
	select {
	case <-j.stop:
		return errStopped
	case <-j.hurry:
		return nil
	case <-time.After(pause):
		return nil
	}
}

// reusable removes and returns the name of a spare file, or "" if there is none.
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

// Release frees the segments before number. The durable metadata must already record number as the
// first segment.
func (j *Journal) Release(number uint64) error {
	j.mu.Lock()
	defer j.mu.Unlock()
	for len(j.live) > 1 && j.live[0] < number {
		if err := j.discard(j.live[0]); err != nil {
			return err
		}
		j.live = j.live[1:]
	}
	for len(j.free) > int(j.spared.Load()) {
		if err := j.remove(j.free[0]); err != nil {
			return err
		}
		j.free = j.free[1:]
	}
	return nil
}

// remove deletes a segment or a spare.
func (j *Journal) remove(name string) error {
	if err := j.fs.Remove(name); err != nil {
		return fmt.Errorf("free journal segment: %w", err)
	}
	j.allocated.Add(-j.length)
	return nil
}

// discard turns a segment into a spare, or deletes it. mu must be held.
func (j *Journal) discard(number uint64) error {
	name := SegmentName(number)
	free := freeName(number)
	if len(j.free) >= int(j.spared.Load()) || slices.Contains(j.free, free) {
		return j.remove(name)
	}
	if err := j.fs.Rename(name, free); err != nil {
		return fmt.Errorf("free journal segment: %w", err)
	}
	j.free = append(j.free, free)
	return nil
}

// read returns the record and payload at a position that is known to hold an entry. The data of a write
// may be corrupt.
func (j *Journal) read(at Position) (Record, []byte, error) {
	name := SegmentName(at.Segment)
	file, err := j.fs.Open(name)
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
func (j *Journal) Last() uint64 {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.live[len(j.live)-1]
}

func damagedAt(at Position) error { return fmt.Errorf("%w: record at %v", chunk.ErrDamaged, at) }
