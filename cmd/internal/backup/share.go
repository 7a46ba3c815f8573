package backup

import (
	"context"
	"hash/fnv"
	"slices"
	"time"

	"github.com/localsnap/localsnap/cmd/internal/backup/place"
)

// Each backup checks a share of the data that it believes unchanged (compare.go). The share depends only on the time
// since the previous backup. The shares of successive backups therefore adjoin however often they run, and cover
// everything once per Work.CheckPeriod.
//
// A stored piece is due at a time that follows from its name. So all volumes that use the piece check it in the same
// run, whatever their size, and that run downloads it once. A hole has no name, and costs no download. It is due when
// a cursor that crosses the volume once per period passes it.

// defaultCheckPeriod is the usual [Work.CheckPeriod].
const defaultCheckPeriod = 30 * 24 * time.Hour

// slotsPerPeriod is the number of time slots in a period. The first byte of a piece's name is its slot. A backup
// must read all its block lists to find the due pieces, so frequent backups do that only once per slot.
const slotsPerPeriod = 256

// duePieces selects the pieces of count consecutive slots. The zero value selects none.
type duePieces struct {
	first uint8
	count int
}

var allPieces = duePieces{count: slotsPerPeriod}

// piecesDue returns the pieces whose slots have begun after since, and no later than until.
func piecesDue(since, until time.Time, period time.Duration) duePieces {
	if period <= 0 || since.IsZero() || !until.After(since) {
		return duePieces{}
	}
	if until.Sub(since) >= period {
		return allPieces
	}

	slotLength := max(int64(period)/slotsPerPeriod, 1)
	previous, last := since.UnixNano()/slotLength, until.UnixNano()/slotLength
	return duePieces{first: uint8(previous + 1), count: int(last - previous)}
}

func (d duePieces) exist() bool { return d.count > 0 }

func (d duePieces) has(piece string) bool {
	slot := uint8(pieceKey(piece) >> 56)
	return int(slot-d.first) < d.count
}

// checkedUntil returns the time at which the backup's share of the pieces ends.
func (b Backup) checkedUntil() time.Time {
	if b.Checked.IsZero() {
		return b.Time
	}
	return b.Checked
}

// chooseShare sets the pieces and the holes that the backup compares. Listed is the folder of its volume.
func (c *creation) chooseShare(ctx context.Context, listed []place.Object) error {
	if c.full {
		c.due, c.share = allPieces, []Range{{0, int64(c.made.Size)}}
		return nil
	}
	// A base is saved only once. Later runs check it with ReadBack.
	if c.made.IsBase() || c.work.CheckPeriod <= 0 {
		return nil
	}

	previous, err := c.previous(ctx, listed)
	c.due = piecesDue(previous.checkedUntil(), c.made.checkedUntil(), c.work.CheckPeriod)
	c.share = share(previous, c.made, c.work.CheckPeriod)
	return err
}

// previous returns the backup at which the share begins, or the zero Backup. That is the reference, if it is of the same
// volume. Otherwise it is the volume's latest earlier backup, whose pieces the new one reuses wherever the content is the same.
func (c *creation) previous(ctx context.Context, listed []place.Object) (Backup, error) {
	if c.base.ID == c.made.ID {
		return c.base, nil
	}

	for _, e := range slices.Backward(entriesOf(listed)) {
		if !e.Time.Before(c.made.Time) {
			continue
		}
		b, err := c.r.load(ctx, e.object.Name)
		if isDamage(err) {
			return Backup{ID: c.made.ID, Time: e.Time, Size: c.made.Size}, nil
		}
		return b, err
	}
	return Backup{}, nil
}

// share returns the ranges of b whose holes are due: those that the cursor has passed since base.
func share(base, b Backup, period time.Duration) []Range {
	size, elapsed := int64(b.Size), b.Time.Sub(base.Time)
	switch {
	case period <= 0 || base.ID == "" || elapsed <= 0:
		return nil
	case elapsed >= period:
		return []Range{{0, size}}
	}
	// Each volume starts at its own time, because most have their data at the beginning.
	hash := fnv.New64()
	hash.Write([]byte(b.ID))
	phase := func(t time.Time) uint64 { return (uint64(t.UnixNano()) + hash.Sum64()%uint64(period)) % uint64(period) }
	cursor := func(of Backup) int64 {
		return int64(float64(phase(of.Time))/float64(period)*float64(of.Size)) / blockSize * blockSize
	}
	from, to := min(cursor(base), size), cursor(b)
	if phase(b.Time) < phase(base.Time) {
		return []Range{{0, min(from, to)}, {from, size - from}}
	}
	return []Range{{from, max(to-from, 0)}}
}
