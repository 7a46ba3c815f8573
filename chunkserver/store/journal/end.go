package journal

import (
	"errors"
	"fmt"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// End is the end of the journal at a clean shutdown, when a checkpoint covers every record. With
// it, Replay reads only the tail records.
//
// Any later write invalidates it, so the store must delete it before [Journal.Resume]. Older
// versions do not, but they write a mark record whenever they open a store, and Replay looks for
// that.
type End struct {
	Position
	Batch uint64     // number of the last batch
	Chain uint32     // header checksum of the last record
	Kept  []Position // positions of the tail records, ascending
}

// End returns the end of the journal. [Journal.Run] must have returned.
func (j *Journal) End(kept []Position) *End {
	w := &j.writer
	return &End{Position{w.segment.number, w.off}, w.batch, w.chain, kept}
}

// probeBytes is how much of a segment is searched for records written after an End.
const probeBytes = 1 << 20

// endsAt replays only the tail records if the journal still ends at end. Otherwise it reports false
// and replays nothing.
func (r *replay) endsAt(end *End) (bool, error) {
	ending := slices.Index(r.numbers, end.Segment)
	if ending < 0 || end.Batch < r.lastBatch {
		return false, nil
	}
	for _, number := range r.numbers[ending:] { // a full segment continues in the next
		from := Position{number, segmentHeader}
		if number == end.Segment {
			from = end.Position
		}
		if more, err := r.continues(from, end.Batch); more || err != nil {
			return false, err
		}
	}
	for _, at := range end.Kept {
		rec, _, err := r.journal.read(at)
		if errors.Is(err, chunk.ErrDamaged) {
			rec, err = Record{Kind: KindMark, At: at, Damage: Skipped}, nil
		}
		if err == nil {
			err = r.take(&rec, true)
		}
		if err != nil {
			return false, err
		}
	}
	r.chain, r.lastBatch, r.end = end.Chain, end.Batch, end.Position
	return true, nil
}

// continues reports whether a batch numbered above last starts within probeBytes of from.
func (r *replay) continues(from Position, last uint64) (bool, error) {
	file, size, err := r.journal.openForReading(from.Segment)
	if err != nil {
		return false, err
	}
	defer file.Close()
	blocks := make([]byte, min(probeBytes, max(0, size-from.Off)))
	if _, err := readAround(file, blocks, from.Off); err != nil {
		return false, fmt.Errorf("read journal segment: %w", err)
	}
	return beginsLater(blocks, segmentSeed(r.journal.store, from.Segment), last), nil
}
