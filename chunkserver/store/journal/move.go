package journal

import (
	"context"
	"errors"
	"fmt"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

// A journal moves to another file system without copying a segment, and without a pause. It creates its next
// segment there, and continues in that. For a while it then spans both, until a checkpoint frees the old segments.

// A Route locates the segments of a journal. A nil file system stands for the store's drive, and any other for a
// journal device. The zero value has all segments on the drive.
type Route struct {
	Old, New vfs.FS
	From     uint64 // the first segment in New, during a move; otherwise 0, and Old is unused
}

// A route is a [Route] with the state of its directories. It is never modified.
type route struct {
	old, new *home
	from     uint64
}

// ReservedSegments is the number of spare files that stay on the drive while the journal is on a device. They are
// the space for a move back.
const ReservedSegments = 2

// homeIn returns the home for a file system of a [Route].
func (j *Journal) homeIn(device vfs.FS) *home {
	if device == nil {
		return j.own
	}
	return deviceHome(device, j.length)
}

// homeOf returns the home of a segment.
func (j *Journal) homeOf(number uint64) *home {
	r := j.route.Load()
	if number < r.from {
		return r.old
	}
	return r.new
}

// homes returns the drive's home and those of the route, each once.
func (j *Journal) homes() []*home {
	r, homes := j.route.Load(), []*home{j.own}
	if r.from != 0 && r.old.device {
		homes = append(homes, r.old)
	}
	if r.new.device {
		homes = append(homes, r.new)
	}
	return homes
}

// OnDevice reports whether the journal writes to a device, or is about to.
func (j *Journal) OnDevice() bool { return j.route.Load().new.device }

// BeginMove continues the journal on a device, or on the drive if that is nil. The previous move must have ended.
//
// It turns all segments that it finds on the device into spares, and preallocates more, but leaves keepFree bytes.
// It then calls record, which must durably store the new Route.From. The journal stays where it is if BeginMove
// fails before that call, or if that call fails.
func (j *Journal) BeginMove(ctx context.Context, device vfs.FS, keepFree int64, record func(from uint64) error) error {
	source, target := j.route.Load().new, j.homeIn(device)
	if target.device {
		if err := furnish(ctx, target, keepFree); err != nil {
			return err
		}
	}
	next := j.stopMaking()
	first, err := j.prepare(target, next.number, target.reusable(), true, ctx.Done())
	if err != nil {
		j.startMaking(next)
		return err
	}
	if err := record(next.number); err != nil {
		j.startMaking(next)
		return errors.Join(err, first.log.Close())
	}
	j.route.Store(&route{old: source, new: target, from: next.number})
	j.startMaking(upcoming{number: next.number, ready: first})
	j.abandon(source, next)
	j.writing.Lock() // only now, because Run may hold it while it waits for a segment
	defer j.writing.Unlock()
	j.writer.first = next.number
	return nil
}

// furnish gives a device all its files, as spares.
func furnish(ctx context.Context, device *home, keepFree int64) error {
	if err := device.fs.Mkdir(Dir); err != nil {
		return err
	}
	if err := device.fs.SyncDir("."); err != nil {
		return err
	}
	if _, err := device.list(func(uint64) bool { return false }); err != nil {
		return err
	}
	return device.stock(ctx, DeviceSegments, keepFree)
}

// abandon frees the segment that was prepared in the source of a move. It can ignore errors, because the segment
// has no records, and the next Replay frees it too.
func (j *Journal) abandon(source *home, next upcoming) {
	if next.ready == nil {
		return
	}
	_ = next.ready.log.Close()
	if !source.device {
		_ = source.discard(next.number)
	}
}

// Advance waits until all records in the source of a move are applied, and one in its target. Run must be running.
func (j *Journal) Advance() error {
	for arrived := false; !arrived; {
		arrived = j.Last() >= j.route.Load().from
		applied := make(chan error, 1)
		mark := controlItem(Record{Kind: KindMark})
		mark.done = func(err error) { applied <- err }
		if err := j.queue.insist(mark); err != nil {
			return err
		}
		j.beginNext()
		if err := <-applied; err != nil {
			return err
		}
	}
	return nil
}

// EndMove ends the use of a move's source. [Journal.Release] must have freed its segments.
func (j *Journal) EndMove() error {
	j.mu.Lock()
	defer j.mu.Unlock()
	r := j.route.Load()
	if j.live[0] < r.from {
		return fmt.Errorf("end the move of the journal: %s is still in use", SegmentName(j.live[0]))
	}
	j.route.Store(&route{new: r.new})
	return nil
}

// ReserveOnDrive creates the missing ones of the [ReservedSegments]. The journal must be on a device, and must not
// move meanwhile.
func (j *Journal) ReserveOnDrive(ctx context.Context) error {
	return j.own.stock(ctx, ReservedSegments, 0)
}

// Restart begins an empty journal in fs with the given segment, and returns its start position. It frees all other
// segments. It changes nothing else if that segment exists.
func Restart(fs vfs.FS, store uuid.UUID, segmentBytes int64, number uint64) (Position, error) {
	h := New(fs, store, Options{SegmentBytes: segmentBytes, Spared: ReservedSegments}).own
	start := Position{number, segmentHeader}
	existing, err := h.list(func(n uint64) bool { return n == number })
	if err != nil {
		return Position{}, err
	}
	if len(existing) > 0 {
		return start, fs.SyncDir(Dir) // a killed process may have left its name in the page cache
	}
	segment, err := makeSegment(fs, store, number, segmentBytes, h.reusable(), atOnce)
	if err != nil {
		return Position{}, err
	}
	return start, segment.log.Close()
}
