package journal

import (
	"errors"
	"fmt"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// A drive that loses flushed writes can leave a hole in the journal. The batches after the hole are valid, but must
// never be replayed, because the store continues with another history. So the journal abandons all its segments, and
// continues in a new series of segment numbers. A record's checksum covers its segment's number, so no old record is
// valid in the new series, even if its file is reused.
//
// The abandoned segments may have the only copy of acknowledged writes. They stay until [Journal.FreeAbandoned],
// unless the journal needs their space.

// ErrHole means that the journal lacks records that were once durable, although all its segments are present and
// readable. [Journal.Replay] has then passed on the records before the hole, and [Journal.ResumeAfterHole] can continue.
var ErrHole = errors.New("flushed records are lost")

// seriesLength exceeds the number of segments that a journal writes in its life.
const seriesLength = 1 << 32

func seriesOf(segment uint64) uint64 { return segment / seriesLength }

// ResumeAfterHole replaces [Journal.Resume] after [ErrHole]. It returns the start of a new series. The caller must save
// that position in a checkpoint before it appends a record. Until then, each replay ends at the same hole.
func (j *Journal) ResumeAfterHole(ends map[chunk.CopysetID]chunk.LSN) (Position, error) {
	r, w := &j.found, &j.writer
	number := max(slices.Max(r.numbers), r.from.Segment, j.lastAbandoned()) + seriesLength
	h := j.homeOf(number)
	first, err := j.prepare(h, number, h.reusable(), true, nil)
	if err != nil {
		return Position{}, fmt.Errorf("continue the journal after its hole: %w", err)
	}

	w.segment, w.off, w.batch = first, segmentHeader, max(r.lastBatch, r.savedBatch)
	j.live = append(r.numbers, number)
	return Position{number, segmentHeader}, j.beginWriting(ends)
}

// lastAbandoned returns the highest number of an abandoned segment, or 0.
func (j *Journal) lastAbandoned() (last uint64) {
	for _, h := range j.homes() {
		h.mu.Lock()
		for _, number := range h.abandoned {
			last = max(last, number)
		}
		h.mu.Unlock()
	}
	return last
}

// FreeAbandoned frees the segments that the journal has left because of a hole.
func (j *Journal) FreeAbandoned() error {
	j.mu.Lock() // so that no move ends, and closes its source
	defer j.mu.Unlock()
	for _, h := range j.homes() {
		for number, found := h.takeAbandoned(); found; number, found = h.takeAbandoned() {
			if err := h.discard(number); err != nil {
				return err
			}
		}
	}
	return nil
}

// keepAbandoned records a segment of another series than the journal's.
func (h *home) keepAbandoned(number uint64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.abandoned = append(h.abandoned, number)
}

// takeAbandoned returns the oldest abandoned segment, which the caller must free or reuse.
func (h *home) takeAbandoned() (number uint64, found bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if len(h.abandoned) == 0 {
		return 0, false
	}
	number, h.abandoned = h.abandoned[0], h.abandoned[1:]
	return number, true
}

// sacrifice returns the file of an abandoned segment if there is no space for a new file, and otherwise "".
func (h *home) sacrifice() string {
	h.mu.Lock()
	none := len(h.abandoned) == 0
	h.mu.Unlock()
	if none || !h.isFull() {
		return ""
	}

	number, found := h.takeAbandoned()
	if !found {
		return ""
	}
	return SegmentName(number)
}

// isFull reports whether the home may not create another file.
func (h *home) isFull() bool {
	if h.device {
		return h.allocated.Load() >= DeviceSegments*h.length
	}
	return h.room() < h.length
}
