package store

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/bolt"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

// An Inspection is a read-only view of a stopped store. It shows what Open would find. Records
// after the last checkpoint are replayed in memory, which needs as much memory as their data.
//
// An Inspection is not safe for concurrent use.
type Inspection struct {
	ID      string // store UUID
	Cluster string // cluster UUID, or "" if the store is not bound
	Version int    // format version

	Journal  Journal
	Copysets []chunk.CopysetState // without Tail
	Used     uint64               // bytes of layer data

	// Damage is the error that stopped the replay, or nil. The other fields reflect the journal up
	// to that point.
	Damage error

	store *Store
	dir   string
}

// Journal summarizes a store's journal.
type Journal struct {
	First, Last  uint64 // numbers of the segments in use
	SegmentBytes int64
	Spares       int // unused segments
	Pending      int // records since the last checkpoint
}

// LayerInfo summarizes a layer.
type LayerInfo struct {
	Ref   chunk.Ref
	Seq   chunk.Seq
	Data  int // blocks with data
	Zeros int // zero blocks
}

// Inspect opens the store in dir for inspection. It rejects a directory that is in use, is not a
// store, or has an unsupported format.
func Inspect(dir string) (*Inspection, error) {
	if _, err := os.Stat(dir); err != nil {
		return nil, fmt.Errorf("inspect store: %w", err)
	}
	fs := vfs.NewOverlay(dir)
	unlock, err := fs.Lock(lockFile)
	if err != nil {
		return nil, fmt.Errorf("inspect store: %w", err)
	}
	i, err := inspect(fs)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("inspect store %s: %w", dir, err), unlock())
	}
	i.store.unlock, i.dir = unlock, dir
	return i, nil
}

func inspect(fs *vfs.Overlay) (*Inspection, error) {
	f, found, err := readFormat(fs)
	if err != nil {
		return nil, err
	}
	if !found {
		return nil, fmt.Errorf("not a store: it has no file %q", formatFile)
	}
	s, err := newStore(Options{FS: fs}.withDefaults(""), &vfs.Reserve{FS: fs}, f, true)
	if err != nil {
		return nil, err
	}
	i := &Inspection{ID: f.store.String(), Version: int(f.version), store: s}
	if f.cluster != uuid.Nil {
		i.Cluster = f.cluster.String()
	}
	if s.legacy != nil {
		_, err = s.legacy.openSlots()
	}
	if err == nil {
		err = i.replay()
	}
	if err != nil {
		return nil, errors.Join(err, s.closeEngines())
	}
	return i, nil
}

// replay replays the journal and fills in the results.
func (i *Inspection) replay() error {
	s := i.store
	saved, err := s.meta.load()
	if err != nil {
		return err
	}
	saved.end = nil // read the whole journal, even after a clean shutdown
	found, err := s.replay(saved)
	if err != nil && !errors.Is(err, ErrDamaged) {
		return err
	}
	i.Damage = err
	i.Journal = Journal{First: found.First, Last: found.Last, SegmentBytes: s.format.segments, Spares: found.Spares, Pending: found.Pending}
	i.Used = s.usage().stored
	i.Copysets = s.histories.states()
	return nil
}

// Layers calls fn for each layer, ordered by volume, chunk and sequence number. It skips chunks
// with corrupt metadata, and then returns [ErrDamaged].
func (i *Inspection) Layers(fn func(LayerInfo)) error {
	volumes, err := i.store.Volumes()
	for _, volume := range volumes {
		indices, unreadable := i.store.Chunks([]chunk.VolumeID{volume})
		err = errors.Join(err, unreadable)
		for _, index := range indices {
			ref := chunk.Ref{Volume: volume, Index: index}
			layers, unreadable := i.store.current().Layers(ref)
			if unreadable != nil {
				err = errors.Join(err, fmt.Errorf("chunk %v: %w", ref, unreadable))
			}
			for _, l := range layers {
				fn(LayerInfo{ref, l.Seq, l.Data, l.Zeros})
			}
		}
	}
	return err
}

// Verify checks the database, the journal and every block on disk, and the reference
// counts or, in formats up to 6, the layer files. It passes each problem to report, and periodically passes the number of bytes verified, up
// to Used, to progress. It returns an error only if the verification itself fails.
func (i *Inspection) Verify(ctx context.Context, report func(Finding), progress func(done uint64)) error {
	damaged := func(err error) { report(Finding{Block: -1, Reason: err.Error()}) }
	if i.Damage != nil {
		damaged(i.Damage)
	}
	if intact, err := i.verifyDatabase(damaged); err != nil || !intact {
		return err // all other checks depend on the database
	}
	for _, state := range i.Copysets {
		if err := i.store.readTail(&state); err != nil {
			damaged(err)
		}
	}
	if err := i.store.current().audit(damaged); err != nil {
		damaged(err)
	}
	var done uint64
	err := i.store.current().check(ctx, report, func(ctx context.Context, blocks int) error {
		done += uint64(blocks) * chunk.BlockSize
		progress(done)
		return ctx.Err()
	})
	if errors.Is(err, ErrDamaged) {
		damaged(err)
		return nil
	}
	return err
}

// verifyDatabase reports whether the database's page structure is consistent.
func (i *Inspection) verifyDatabase(damaged func(error)) (intact bool, err error) {
	// bbolt's own check trusts page numbers and lengths.
	if err := bolt.Check(filepath.Join(i.dir, i.store.meta.name)); errors.Is(err, ErrDamaged) {
		damaged(err)
		return false, nil
	} else if err != nil {
		return false, fmt.Errorf("verify %s: %w", i.store.meta.name, err)
	}
	tx, err := i.store.meta.db.Begin(false)
	if err != nil {
		return false, fmt.Errorf("verify %s: %w", i.store.meta.name, err)
	}
	defer tx.Rollback()
	intact = true
	for err := range tx.Check() {
		intact = false
		damaged(fmt.Errorf("%w: %s: %w", ErrDamaged, i.store.meta.name, err))
	}
	return intact, nil
}

// Close unlocks the directory.
func (i *Inspection) Close() error {
	s := i.store
	return errors.Join(s.closeEngines(), s.unlock())
}
