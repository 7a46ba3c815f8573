package journal

import (
	"fmt"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// list returns the numbers of the segments from first on. It frees all other files, except abandoned segments.
func (j *Journal) list(first uint64) ([]uint64, error) {
	var numbers []uint64
	isAbandoned := func(number uint64) bool { return seriesOf(number) != seriesOf(first) }
	for _, h := range j.homes() {
		some, err := h.list(func(number uint64) bool {
			inUse := number >= first && j.homeOf(number) == h
			return inUse || isAbandoned(number)
		})
		if err != nil {
			return nil, err
		}
		for _, number := range some {
			if isAbandoned(number) {
				h.keepAbandoned(number)
			} else {
				numbers = append(numbers, number)
			}
		}
	}
	slices.Sort(numbers)
	for i, number := range numbers {
		if number != first+uint64(i) {
			return nil, fmt.Errorf("%w: %s is missing", chunk.ErrDamaged, SegmentName(first+uint64(i)))
		}
	}
	if len(numbers) == 0 {
		return nil, fmt.Errorf("%w: %s is missing", chunk.ErrDamaged, SegmentName(first))
	}
	return numbers, nil
}

// Start is the journal state that a checkpoint saved.
type Start struct {
	First uint64   // segment
	Saved Position // end of the last batch that the checkpoint covers
	Batch uint64   // number of that batch
	End   *End     // nil except after a clean shutdown
}

// replay is the state of one pass over the journal.
type replay struct {
	journal    *Journal
	from       Position // the checkpoint; later records are applied
	savedBatch uint64   // the last batch that the checkpoint covers
	take       func(r *Record, executed bool) error
	pending    int // records after from

	any         bool     // a record was read
	chain       uint32   // header checksum of the last record
	lastBatch   uint64   // its batch
	ended       bool     // whether it was the last of its batch
	end         Position // its end; when done, the end of the journal
	done        bool     // the journal has ended
	obscured    bool     // a bad sector shortly after end may hide another batch
	staleHeader bool     // the write of a segment's header was lost
	numbers     []uint64 // of the segments
}

// Found summarizes a replayed journal.
type Found struct {
	First, Last uint64 // numbers of the segments
	Spares      int    // unused segments
	Pending     int    // records after the checkpoint
	End         Position
}

// Replay reads the journal and calls take for each record; executed is true if the checkpoint
// already covers the record. If start.End is still valid, it reads only the tail records. It passes on
// corrupt records with their [Damage]. If it cannot tell what corruption has destroyed, it returns
// [chunk.ErrDamaged] with the position, which may also be [ErrHole].
// After any error, Found describes the part that was read.
func (j *Journal) Replay(start Start, take func(r *Record, executed bool) error) (Found, error) {
	j.found = replay{
		journal: j, from: start.Saved, savedBatch: start.Batch, take: take,
		lastBatch: start.Batch, ended: true, end: Position{start.First, segmentHeader},
	}
	r := &j.found
	var err error
	if r.numbers, err = j.list(start.First); err == nil {
		err = r.read(start)
	}
	found := Found{First: start.First, Spares: len(j.route.Load().new.spares()), Pending: r.pending, End: r.end}
	if len(r.numbers) > 0 {
		found.Last = r.numbers[len(r.numbers)-1]
	}
	return found, err
}

func (r *replay) read(start Start) error {
	// A later series means that an earlier replay has found a hole, and that the checkpoint after it is not saved.
	hadHole := r.journal.lastAbandoned() > start.First
	if start.End != nil && !hadHole {
		if still, err := r.endsAt(start.End); still || err != nil {
			return err
		}
	}
	for _, number := range r.numbers {
		if err := r.segment(number); err != nil {
			return err
		}
	}

	if r.numbers[len(r.numbers)-1] < start.Saved.Segment {
		return fmt.Errorf("%w: %s is missing", chunk.ErrDamaged, SegmentName(start.Saved.Segment))
	}
	lostWrites := hadHole || r.staleHeader || r.end.Before(start.Saved)
	if lostWrites || r.obscured {
		return r.damage()
	}
	return nil
}

// segment replays one segment. Past the end of the journal, it checks that the segment holds no
// later batch.
func (r *replay) segment(number uint64) error {
	content, err := r.journal.readSegment(number)
	if err != nil {
		return err
	}
	defer content.file.Close()

	r.staleHeader = r.staleHeader || r.journal.isStaleHeader(content.from(0), number)
	segment := &segment{number: number, seed: segmentSeed(r.journal.store, number)}
	if !r.done {
		if err := r.records(segment, content); err != nil {
			return err
		}
		r.done = !r.any || r.end.Segment != number
	}
	rest := int64(segmentHeader)
	if !r.done {
		rest = align(r.end.Off, chunk.BlockSize)
	}
	r.obscured = r.obscured || content.hasBadSector(rest, rest+maxBatch)
	if r.lost(segment, content, rest) {
		return r.damage()
	}
	return content.err
}

// damage returns the error for a missing or corrupt record after r.end.
func (r *replay) damage() error {
	if r.obscured { // the drive may return the record at another attempt
		return damagedAt(r.following())
	}
	return fmt.Errorf("%w: %w", damagedAt(r.following()), ErrHole)
}

// following returns the position of the record after r.end, if that is in the same segment.
func (r *replay) following() Position {
	at := r.end
	if r.ended {
		at.Off = align(at.Off, chunk.BlockSize)
	}
	return at
}

// records replays a segment up to the first position without a valid record.
func (r *replay) records(segment *segment, content *window) error {
	for off := int64(segmentHeader); ; {
		rec, sum, ok, err := r.next(segment, content, off)
		if content.err != nil {
			return content.err
		}
		if !ok || err != nil {
			return err
		}
		if err := r.execute(&rec); err != nil {
			return fmt.Errorf("%v: %w", rec.At, err)
		}
		r.any, r.chain, r.lastBatch = true, sum, rec.Batch
		r.ended = rec.flags&flagLast != 0
		r.end, r.obscured = rec.End(), false
		off = r.end.Off
	}
}

// next returns the record that follows off, even if it or its predecessors are corrupt.
func (r *replay) next(segment *segment, content *window, off int64) (rec found, sum uint32, ok bool, err error) {
	if rec, sum, ok = r.at(segment, content, off); ok {
		return rec, sum, true, nil
	}
	if rec, sum, ok, err = r.salvage(segment, content, off); ok || err != nil {
		return rec, sum, ok, err
	}
	if rec, sum, ok = r.skip(segment, content, off); ok {
		err = r.take(&Record{Kind: KindMark, At: r.following(), Damage: Skipped}, true)
	}
	return rec, sum, ok, err
}

// found is a decoded record header with its payload.
type found struct {
	Record
	payload   []byte
	mayBeTorn bool
}

// at returns the next record if it is intact. It is at off or, if it starts a batch, at the next block boundary.
func (r *replay) at(segment *segment, content *window, off int64) (found, uint32, bool) {
	block := align(off, chunk.BlockSize)
	if !r.ended {
		if rec, sum, ok := readRecord(segment, content, off); ok && rec.chain == r.chain && rec.Batch == r.lastBatch {
			return rec, sum, true
		}
	}
	rec, sum, ok := readRecord(segment, content, block)
	return rec, sum, ok && (!r.any || rec.chain == r.chain)
}

// lost reports whether a later batch starts at or after off. That proves that the apparent end of
// the journal was once durable, so it is corrupt and not torn.
func (r *replay) lost(segment *segment, content *window, off int64) bool {
	torn := r.lastBatch
	if r.ended {
		torn++
	}
	return content.beginsLater(off, segment.seed, torn)
}

// beginsLater reports whether any of blocks starts a batch numbered above last.
func beginsLater(blocks []byte, seed uint32, last uint64) bool {
	for ; len(blocks) >= recordHeader; blocks = blocks[min(chunk.BlockSize, len(blocks)):] {
		if rec, _, ok := parseRecord(blocks, seed); ok && rec.Batch > last {
			return true
		}
	}
	return false
}

// readRecord returns the record at off and its header checksum, and reports whether it is intact.
func readRecord(segment *segment, content *window, off int64) (found, uint32, bool) {
	rec, sum, ok := parseRecord(content.read(off, recordHeader), segment.seed)
	if !ok || off+rec.size() > content.size {
		return found{}, 0, false
	}
	rec.At = Position{segment.number, off}
	payload := content.read(off+recordHeader, int64(rec.payloadLen))
	return found{Record: rec, payload: payload}, sum, rec.holds(payload)
}

// execute passes a record to take. It decodes the payload only if the checkpoint does not cover the
// record.
func (r *replay) execute(rec *found) error {
	if rec.flags&^knownFlags != 0 || rec.Kind < KindEntry || rec.Kind > KindPackedCopy {
		return fmt.Errorf("unsupported record of kind %d with flags %x; a newer version may have written it", rec.Kind, rec.flags)
	}
	if rec.At.Before(r.from) {
		return r.take(&rec.Record, true)
	}
	r.pending++
	if rec.Damage != CorruptPayload {
		if err := rec.read(rec.payload); err != nil {
			return err
		}
	}
	return r.take(&rec.Record, false)
}

// Resume prepares the journal for writing after Replay, and writes a mark record. ends holds the
// last LSN of each copyset.
func (j *Journal) Resume(ends map[chunk.CopysetID]chunk.LSN) error {
	r, w := &j.found, &j.writer
	w.chain, w.batch, w.off = r.chain, r.lastBatch, align(r.end.Off, chunk.BlockSize)
	var err error
	if w.segment, err = openForWriting(j.homeOf(r.end.Segment).fs, j.store, r.end.Segment); err != nil {
		return err
	}
	if w.segment.sparse, err = j.mayRunOut(r.end.Segment); err != nil {
		return fmt.Errorf("open journal segment: %w", err)
	}
	for i, number := range r.numbers {
		if number > r.end.Segment {
			if err := j.discardFrom(r.numbers[i:]); err != nil {
				return err
			}
			break
		}
		j.live = append(j.live, number)
	}
	return j.beginWriting(ends)
}

// beginWriting ends the replay, and writes a mark record to the writer's segment.
func (j *Journal) beginWriting(ends map[chunk.CopysetID]chunk.LSN) error {
	if err := j.yieldSpares(); err != nil {
		return err
	}
	j.queue.ends = ends
	j.last.Store(j.writer.segment.number)
	j.found = replay{}
	j.startMaking(upcoming{number: j.Last() + 1})
	return j.write([]*item{controlItem(Record{Kind: KindMark})})
}

// discardFrom discards the segments past the end of the journal. It starts with the last, so that a
// crash cannot leave a gap in the numbers.
func (j *Journal) discardFrom(numbers []uint64) error {
	for _, number := range slices.Backward(numbers) {
		h := j.homeOf(number)
		if err := h.discard(number); err != nil {
			return err
		}
		if err := h.fs.SyncDir(Dir); err != nil {
			return fmt.Errorf("free journal segment: %w", err)
		}
	}
	return nil
}
