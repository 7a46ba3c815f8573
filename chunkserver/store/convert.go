package store

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/sleep"
	"github.com/localsnap/localsnap/chunkserver/store/files"
	"github.com/localsnap/localsnap/chunkserver/store/internal/blockspace"
	"github.com/localsnap/localsnap/chunkserver/store/internal/index"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

// A directory is converted from format 6 to 7 while it serves, in three steps:
//
//  1. The metadata is copied to a new index, chunk by chunk. The old engine keeps running and notes
//     the chunks that it changes, which are copied again. After a crash, the new files are
//     discarded. Slots are adopted in place, and the other blocks are marked as in their layer file.
//  2. With no record being applied, the last changed chunks are copied, the new database gets the
//     journal's position, and the format file is replaced. That is the commit point.
//  3. The new engine moves the blocks of the layer files to slots, and deletes the files after a
//     checkpoint (convert_move.go). After a crash, it continues with the files that are left.

// Conversion is the progress of the conversion to format 7.
type Conversion struct {
	Active bool    // a conversion has started and is not complete
	Done   float64 // completed fraction, from 0 to 1
}

type conversion struct {
	requests chan chan error // from Convert
	wanted   chan struct{}   // holds a token after Advance

	mu       sync.Mutex
	progress Conversion
	retry    time.Time // Advance does nothing until then
}

const (
	// conversionPause is the delay before a failed or incomplete conversion is tried again.
	conversionPause = time.Minute
	// importShare is the fraction of the progress that step 1 accounts for.
	importShare = 0.2
	// importRounds bounds how often changed chunks are copied again before step 2.
	importRounds = 4
	// fewChunks is the number of changed chunks that step 2 copies without a noticeable stall.
	fewChunks = 64
	// importBytes is the memory of the records that step 1 saves together.
	importBytes = 16 << 20
	// indexShare is the inverse of an upper estimate of the index's size relative to the data.
	indexShare = 256
)

// Conversion returns the progress of the conversion that [Store.Advance] started.
func (s *Store) Conversion() Conversion {
	s.conversion.mu.Lock()
	defer s.conversion.mu.Unlock()
	return s.conversion.progress
}

func (c *conversion) report(active bool, done float64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.progress = Conversion{active, done}
}

// wantConversion starts the conversion, unless it has begun or has just failed.
func (s *Store) wantConversion() {
	c := &s.conversion
	c.mu.Lock()
	defer c.mu.Unlock()
	if s.packed.Load() == nil && !c.progress.Active && time.Now().After(c.retry) {
		c.progress = Conversion{Active: true}
		c.request()
	}
}

func (c *conversion) request() {
	select {
	case c.wanted <- struct{}{}:
	default:
	}
}

// Convert converts the directory to format 7, like [Store.Advance], and waits for the result. If
// ctx ends first, the conversion continues. If the disk has no space for the new index, the error
// is [ErrNoSpace] and the directory keeps working in format 6.
func (s *Store) Convert(ctx context.Context) error {
	result := make(chan error, 1)
	for requests := s.conversion.requests; ; requests = nil {
		select {
		case requests <- result:
		case err := <-result:
			return err
		case <-s.stop:
			return stopped(errClosed)
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// resumeConversion requests step 3 if the directory has anything left of format 6.
func (e *packed) resumeConversion() error {
	names, err := e.fs.List(".")
	if slices.Contains(names, files.Dir) {
		e.conversion.report(true, importShare)
		e.conversion.request()
	} else {
		e.conversion.report(false, 1)
	}
	return err
}

// runConversion converts the directory on request.
func (s *Store) runConversion() {
	ctx, c := s.untilClosed(), &s.conversion
	var again <-chan time.Time
	for {
		var result chan error
		select {
		case <-ctx.Done():
			return
		case result = <-c.requests:
		case <-c.wanted:
		case <-again:
		}
		err := s.convert(ctx)
		c.mu.Lock()
		if c.progress.Active, again = false, nil; err == nil {
			c.progress.Done = 1
		} else if c.retry = time.Now().Add(conversionPause); s.packed.Load() != nil {
			again = time.After(conversionPause)
		}
		c.mu.Unlock()
		if err != nil && ctx.Err() == nil {
			s.log.Warn("conversion to format 7 is incomplete and will be retried", "err", err)
		}
		if result != nil {
			result <- err
		}
	}
}

func (s *Store) convert(ctx context.Context) error {
	if err := s.Err(); err != nil {
		return err
	}
	if err := s.addSlots(slotted); err != nil {
		return err
	}
	if s.packed.Load() == nil {
		if err := s.legacy.handOver(ctx); err != nil {
			return err
		}
	}
	if s.legacy != nil {
		if err := poll(ctx, func() bool { return s.legacy.users.Load() == 0 }); err != nil {
			return err
		}
		s.legacy.layers = nil // frees its cache
		if err := s.legacy.close(); err != nil {
			return err
		}
	}
	return s.packed.Load().moveLayerFiles(ctx)
}

// poll waits for a condition that takes at most a few disk requests to come true.
func poll(ctx context.Context, condition func() bool) error {
	for !condition() {
		if err := sleep.For(ctx, time.Millisecond); err != nil {
			return err
		}
	}
	return nil
}

// touched lists the chunks that have changed since step 1 copied them. It is safe for concurrent
// use.
type touched struct {
	mu     sync.Mutex
	chunks map[chunk.Ref]struct{} // nil unless a conversion is in progress
}

func (t *touched) add(ref chunk.Ref) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.chunks != nil {
		t.chunks[ref] = struct{}{}
	}
}

// take returns the chunks and empties the list. If more is false, the list stops growing. applying
// must be held, so that the changes are complete.
func (t *touched) take(more bool) []chunk.Ref {
	t.mu.Lock()
	defer t.mu.Unlock()
	refs := slices.SortedFunc(maps.Keys(t.chunks), chunk.Ref.Compare)
	if t.chunks = nil; more {
		t.chunks = make(map[chunk.Ref]struct{})
	}
	return refs
}

func (s *legacy) takeTouched(more bool) []chunk.Ref {
	s.applying.Lock()
	defer s.applying.Unlock()
	return s.touched.take(more)
}

// claims counts the slots of writes in flight, which the new allocator would not know.
type claims struct {
	slots  atomic.Int64
	paused atomic.Bool // large writes go through the journal
}

func (c *claims) add(n int) bool {
	c.slots.Add(int64(n))
	if c.paused.Load() {
		c.done(n)
		return false
	}
	return true
}

func (c *claims) done(n int) { c.slots.Add(-int64(n)) }

// discardConversion removes the files of an unfinished step 1.
func (s *legacy) discardConversion() error {
	names, err := s.fs.List(".")
	if err != nil || !slices.Contains(names, indexFile) && !slices.Contains(names, indexDBFile) {
		return err
	}
	return removeAll(s.fs, indexDBFile, indexFile)
}

// removeAll removes those of the files that exist.
func removeAll(dir vfs.FS, names ...string) error {
	for _, name := range names {
		if err := dir.Remove(name); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return nil
}

// handOver runs steps 1 and 2.
func (s *legacy) handOver(ctx context.Context) (err error) {
	s.conversion.report(true, 0)
	if !s.Advanced() {
		return fmt.Errorf("%w for the slot file", ErrNoSpace)
	}
	if err := s.Admit(int(s.usage().stored/indexShare) + chunk.PartSize); err != nil {
		return fmt.Errorf("new index: %w", err)
	}
	if err := removeAll(s.fs, indexDBFile, indexFile); err != nil {
		return err
	}
	e, err := openPacked(s.Store, true, false)
	if err != nil {
		return errors.Join(err, removeAll(s.fs, indexDBFile, indexFile))
	}
	defer func() {
		if s.takeTouched(false); s.retired() {
			return
		}
		s.claims.paused.Store(false)
		if err = errors.Join(err, e.close()); s.failure() == nil { // otherwise the format may be 7
			err = errors.Join(err, removeAll(s.fs, indexDBFile, indexFile))
		}
	}()
	s.log.Info("converting to format 7", "bytes", s.usage().stored)
	if err := s.importAll(ctx, e); err != nil {
		return err
	}
	s.claims.paused.Store(true)
	if err := poll(ctx, func() bool { return s.claims.slots.Load() == 0 || s.failure() != nil }); err != nil {
		return err
	}
	if err := s.lockCheckpoint(ctx); err != nil {
		return err
	}
	defer s.unlockCheckpoint()
	if err := s.failOn(s.files.Sync()); err != nil { // shortens the next one
		return err
	}
	if err := s.switchTo(ctx, e); err != nil {
		return err
	}
	e.startHelpers()
	s.log.Info("store format upgraded", "version", packedFormat)
	return nil
}

// importAll runs step 1.
func (s *legacy) importAll(ctx context.Context, e *packed) error {
	s.takeTouched(true)
	volumes, err := s.layers.Volumes()
	if err != nil {
		return err
	}
	for _, volume := range volumes {
		indices, err := s.layers.Chunks([]chunk.VolumeID{volume})
		if err != nil {
			return err
		}
		for _, i := range indices {
			if err := s.importChunks(ctx, e, chunk.Ref{Volume: volume, Index: i}); err != nil {
				return err
			}
			s.conversion.report(true, importShare*min(1, float64(e.index.Stats().Blocks)/float64(s.layers.Used()+1)))
		}
	}
	for range importRounds {
		refs := s.takeTouched(true)
		if err := s.importChunks(ctx, e, refs...); err != nil {
			return err
		}
		if len(refs) <= fewChunks {
			break
		}
	}
	return nil
}

// importChunks copies the metadata of chunks to the new index.
func (s *legacy) importChunks(ctx context.Context, e *packed, refs ...chunk.Ref) error {
	for _, ref := range refs {
		copyset, parts, err := s.layers.Export(ref)
		if err = cmp.Or(err, ctx.Err(), s.Err()); err != nil {
			return err
		}
		err = e.index.Delete(ref, index.Stamp{Copyset: copyset})
		for i := 0; i < len(parts) && err == nil; i++ {
			p, edit := &parts[i], e.index.Edit
			if p.Of.Seq == 0 || p.Of.Seq == 1 && p.Slot != 0 && !s.layers.Sole(p.Slot) {
				edit = e.index.Inherit
			}
			err = edit(p.Of, index.Stamp{Copyset: copyset, LSN: p.LSN}, func(entry *index.Entry) error {
				for j := range index.Each(p.Data) {
					at := index.InLayerFile
					if p.Apart>>j&1 != 0 {
						at = index.Location(blockspace.First(p.Slot))
					}
					entry.Set(j, at+index.Location(j), p.Sums[j])
				}
				entry.Zero = p.Zero
				return nil
			})
		}
		if stats := e.index.Stats(); err == nil && stats.DirtyBytes > importBytes {
			if err = s.Admit(int(stats.SaveBytes)); err == nil {
				err = e.saveImport(nil)
			}
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// saveImport saves the imported records, with the state of the journal if c is not nil.
func (e *packed) saveImport(c *capture) error {
	changes := e.index.Capture()
	changes.Sparse = true // formats before 7 punch single blocks
	if err := e.index.WritePages(changes); err != nil {
		return err
	}
	save := func(tx *bbolt.Tx) error { return e.index.Save(tx, changes) }
	var err error
	if c == nil {
		err = e.db.db.Update(save)
	} else {
		changes.Pinned, c.saveLayers = c.sent, save
		err = e.db.save(c)
		if err == nil {
			err = e.db.confirm()
		}
	}
	if err == nil {
		e.index.Saved(changes)
	}
	return err
}

// switchTo runs step 2. The checkpoint lock must be held.
func (s *legacy) switchTo(ctx context.Context, e *packed) error {
	damage := &s.scrubber.damage
	for _, lock := range []sync.Locker{&s.repairing, &damage.saving, &s.applying} {
		lock.Lock()
		defer lock.Unlock()
	}
	if err := cmp.Or(s.Err(), s.importChunks(ctx, e, s.touched.take(true)...)); err != nil {
		return err
	}
	if err := s.failOn(s.files.Sync()); err != nil {
		return err
	}
	c := s.capture(false, true)
	for id, copyset := range c.copysets {
		e.resynced(id, copyset.last)
	}
	if err := e.saveImport(c); err != nil {
		return err
	}
	if err := errors.Join(e.db.saveDamage(damage.saved), e.data.Measure(), s.fs.SyncDir(".")); err != nil {
		return err
	}
	s.formatMu.Lock()
	defer s.formatMu.Unlock()
	f := s.format
	f.version = packedFormat
	if err := s.failOn(f.write(s.fs)); err != nil {
		return err
	}
	s.format.version, s.meta = packedFormat, e.db
	e.stopOnCorruption()
	s.packed.Store(e)
	s.version.Store(packedFormat)
	return nil
}
