package cluster

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/localsnap/localsnap/chunkserver/bolt"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/chunkserver/meter"
)

// disk stores Raft's log, term and vote.
type disk interface {
	raft.LogStore
	raft.StableStore
	StartJournal() error
	JournalIsLost() bool
	Steps() uint64 // see raftlog.Log.Steps
	Close() error
}

// guard is a fail-stop wrapper around a disk. Every operation fails once a write has failed or
// waited for one flush beyond limit, corruption has been found, or Raft has tried to truncate committed entries. Raft
// alone would continue in these cases. The guard also adds a checksum to each log entry; see
// markLen.
type guard struct {
	disk
	path   string
	limit  time.Duration
	broken chan struct{} // closed when err is set
	writes meter.Durations

	begun, ended atomic.Uint64 // numbers of writes

	marked    uint64        // index from which every entry must have a mark
	committed atomic.Uint64 // highest index known to be committed

	once  sync.Once
	cause error
}

func newGuard(d disk, path string, limit time.Duration) *guard {
	return &guard{disk: d, path: path, limit: limit, broken: make(chan struct{})}
}

// fail makes all further operations fail. The first cause wins.
func (g *guard) fail(cause error) {
	g.once.Do(func() {
		g.cause = cause
		close(g.broken)
	})
}

// err returns the cause of the failure, or nil.
func (g *guard) err() error {
	select {
	case <-g.broken:
		return g.cause
	default:
		return nil
	}
}

// watchTicks is the number of parts into which watch divides the limit.
const watchTicks = 8

// watch fails the disk with the error of late, unless done is called within the limit. The limit begins again whenever
// advanced reports progress. watch counts the time in ticks, so that a pause of the process or machine costs only one
// tick and is not blamed on the disk.
func (g *guard) watch(advanced func() bool, late func() error) (done func()) {
	var over atomic.Bool
	var count func(tick int) *time.Timer
	count = func(tick int) *time.Timer {
		return time.AfterFunc(g.limit/watchTicks, func() {
			switch {
			case over.Load():
			case advanced():
				count(1)
			case tick < watchTicks:
				count(tick + 1)
			default:
				g.fail(late())
			}
		})
	}

	first := count(1)
	return func() {
		over.Store(true)
		first.Stop()
	}
}

// watchFlushes fails the disk if one flush exceeds the limit, unless done is called first. A write can need several
// flushes, and can wait for those of a checkpoint.
func (g *guard) watchFlushes(what string) (done func()) {
	seen := g.disk.Steps()
	advanced := func() bool {
		before := seen
		seen = g.disk.Steps()
		return seen != before
	}
	return g.watch(advanced, func() error {
		return &DamageError{Path: g.path, Err: fmt.Errorf("%s: %w for %s", what, inventory.StallError{Limit: g.limit}, g.path)}
	})
}

// write runs op, and succeeds only if the disk has not failed before or during it.
func (g *guard) write(what string, op func() error) error {
	if err := g.err(); err != nil {
		return err
	}
	defer g.writes.Since(time.Now())
	done := g.watchFlushes(what)
	g.begun.Add(1)
	defer g.ended.Add(1)
	err := bolt.Try(g.path, op)
	done()
	if err != nil {
		g.fail(fmt.Errorf("%s: %w", what, fileError(g.path, err)))
	}
	return g.err()
}

// writeProgress describes the writes of a disk at one moment.
type writeProgress struct {
	ended   uint64 // number of writes
	writing bool
}

func (g *guard) progress() writeProgress {
	ended := g.ended.Load()
	return writeProgress{ended: ended, writing: g.begun.Load() > ended}
}

// stuckSince reports whether the disk was writing at an earlier moment, and has completed no write since.
func (g *guard) stuckSince(before writeProgress) bool {
	return before.writing && g.ended.Load() == before.ended
}

// read runs op and returns its error. Corruption also fails the disk.
func (g *guard) read(op func() error) error {
	if err := g.err(); err != nil {
		return err
	}
	err := fileError(g.path, bolt.Try(g.path, op))
	if errors.Is(err, chunk.ErrDamaged) {
		g.fail(err)
	}
	return err
}

func (g *guard) StoreLog(l *raft.Log) error { return g.StoreLogs([]*raft.Log{l}) }

func (g *guard) StoreLogs(entries []*raft.Log) error {
	committed := g.committed.Load()
	marked := make([]*raft.Log, len(entries))
	for i, l := range entries {
		own := *l
		own.Extensions = mark(l, committed)
		marked[i] = &own
	}
	return g.write("write the log", func() error { return g.disk.StoreLogs(marked) })
}

// GetLog returns an entry without its mark.
func (g *guard) GetLog(index uint64, l *raft.Log) error {
	_, _, err := g.entry(index, l)
	return err
}

// entry is like GetLog, but also returns the commit index in the entry's mark, if it has one.
func (g *guard) entry(index uint64, l *raft.Log) (committed uint64, marked bool, err error) {
	err = g.read(func() error {
		if err := g.disk.GetLog(index, l); err == raft.ErrLogNotFound {
			return err
		} else if err != nil {
			return fmt.Errorf("%s: %w: entry %d: %w", g.path, chunk.ErrDamaged, index, err)
		}
		var ok bool
		if committed, marked, ok = checkMark(l); !ok || l.Index != index || !marked && index >= g.marked {
			return g.mismatch(index)
		}
		l.Extensions = nil
		return nil
	})
	return committed, marked, err
}

func (g *guard) mismatch(index uint64) error {
	return fmt.Errorf("%s: %w: entry %d does not match its checksum", g.path, chunk.ErrDamaged, index)
}

// DeleteRange removes a suffix of the log that conflicts with the leader's log.
func (g *guard) DeleteRange(first, last uint64) error {
	if committed := g.committed.Load(); first <= committed {
		return g.end(forgotten(committed))
	}
	return g.write("truncate the log", func() error { return g.disk.DeleteRange(first, last) })
}

// commits records that an entry is committed. The index is persisted at no cost in the marks of
// later entries, at the latest with the leader's next tick. A server that crashes before then
// forgets it.
func (g *guard) commits(index uint64) {
	if index > g.committed.Load() {
		g.committed.Store(index)
	}
}

// end fails the disk and prevents the member from starting again.
func (g *guard) end(cause error) error {
	if err := g.Set(keyEnded, []byte(cause.Error())); err != nil {
		return err
	}
	g.fail(cause)
	return g.err()
}

func (g *guard) Set(key, value []byte) error {
	return g.write("write the vote", func() error { return g.disk.Set(key, value) })
}

// SetUint64 stores a number followed by a checksum, which older versions ignore.
func (g *guard) SetUint64(key []byte, value uint64) error {
	return g.write("write the term", func() error {
		b := binary.BigEndian.AppendUint64(nil, value)
		return g.disk.Set(key, binary.BigEndian.AppendUint32(b, numberSum(key, b)))
	})
}

func numberSum(key, number []byte) uint32 {
	return crc32.Update(crc32.Checksum(key, castagnoli), castagnoli, number[:8])
}

func (g *guard) Get(key []byte) (value []byte, err error) {
	err = g.read(func() (err error) { value, err = g.disk.Get(key); return err })
	return value, err
}

func (g *guard) GetUint64(key []byte) (number uint64, err error) {
	err = g.read(func() error {
		b, err := g.disk.Get(key)
		if err != nil {
			return err
		}
		if len(b) != 8 && (len(b) != 12 || binary.BigEndian.Uint32(b[8:]) != numberSum(key, b)) {
			return fmt.Errorf("%s: %w: %s does not match its checksum", g.path, chunk.ErrDamaged, key)
		}
		number = binary.BigEndian.Uint64(b)
		return nil
	})
	return number, err
}

func (g *guard) FirstIndex() (index uint64, err error) {
	err = g.read(func() (err error) { index, err = g.disk.FirstIndex(); return err })
	return index, err
}

func (g *guard) LastIndex() (index uint64, err error) {
	err = g.read(func() (err error) { index, err = g.disk.LastIndex(); return err })
	return index, err
}

// Close closes the disk. After corruption it uses a timeout, because bbolt may never release its
// locks.
func (g *guard) Close() error {
	if errors.Is(g.err(), chunk.ErrDamaged) {
		within(g.limit/8, func() { _ = g.disk.Close() })
		return nil
	}
	return g.disk.Close()
}
