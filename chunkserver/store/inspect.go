package store

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/bits"
	"os"
	"path/filepath"
	"slices"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/bolt"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/index"
	"github.com/localsnap/localsnap/chunkserver/store/internal/layout"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

// An Inspection is a read-only view of a stopped store. It shows what Open would find. Records
// after the last checkpoint are replayed in memory, which needs as much memory as their data. A
// directory in an older format is read through an index in [os.TempDir], of up to 0.4 % of its data.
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

	store    *Store
	salvaged journalDamage
	database string // path of the directory's own
	scratch  string // directory of the temporary index, if any
}

// Journal summarizes a store's journal.
type Journal struct {
	First, Last  uint64 // numbers of the segments in use
	SegmentBytes int64
	Spares       int    // unused segments
	Pending      int    // records since the last checkpoint
	Dir          string `json:",omitempty"` // see JournalStatus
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
	unlock, err := fs.Lock(layout.LockFile)
	if err != nil {
		return nil, fmt.Errorf("inspect store: %w", err)
	}
	i := new(Inspection)
	if err := i.open(dir, fs); err != nil {
		return nil, errors.Join(fmt.Errorf("inspect store %s: %w", dir, err), os.RemoveAll(i.scratch), unlock())
	}
	i.store.unlock = unlock
	return i, nil
}

func (i *Inspection) open(dir string, fs vfs.FS) error {
	f, found, err := layout.ReadFormat(fs)
	if err != nil {
		return err
	}
	if !found {
		return fmt.Errorf("not a store: it has no file %q", layout.FormatFile)
	}
	i.ID, i.Version, i.database = f.Store.String(), int(f.FileVersion()), filepath.Join(dir, layout.IndexDBFile)
	if f.Cluster != uuid.Nil {
		i.Cluster = f.Cluster.String()
	}
	if f.Version < Newest {
		i.database = filepath.Join(dir, layout.MetaFile)
		if fs, err = i.importOld(fs, f); err != nil {
			return err
		}
	}
	opts := Options{FS: fs, PinJournal: pinOverlay}.withDefaults("")
	ds, unusable := deviceOpener(opts).Open(f)
	if _, ofJournal := errors.AsType[*JournalError](unusable); unusable != nil && !ofJournal {
		return unusable
	}
	if i.store, err = newStore(opts, &vfs.Reserve{FS: fs}, ds, f, inspectFiles); err != nil {
		return errors.Join(err, ds.Close())
	}
	if err := i.replay(); err != nil {
		return errors.Join(err, ds.Close(), i.store.closeFiles())
	}
	if f.JournalLost() {
		unusable = fmt.Errorf("%w: the journal in %s is lost", ErrDamaged, f.JournalDir())
	}
	i.Damage = cmp.Or(unusable, i.Damage) // without its journal, the store shows its last checkpoint
	return nil
}

// pinOverlay is the Options.PinJournal of an inspection.
func pinOverlay(dir string) (vfs.FS, func() error, error) {
	return vfs.NewOverlay(dir), func() error { return nil }, nil
}

// importOld writes the index of an old directory to a temporary one, and returns the two as one.
func (i *Inspection) importOld(dir vfs.FS, f layout.Format) (_ vfs.FS, err error) {
	if err := bolt.Check(i.database); err != nil {
		return nil, err
	}
	if i.scratch, err = os.MkdirTemp("", "localsnap-inspect-"); err != nil {
		return nil, err
	}
	both := scratchFS{FS: dir, scratch: vfs.Dir(i.scratch)}
	old, err := openOld(both, f)
	if err != nil {
		return nil, err
	}
	return both, errors.Join(old.writeIndex(Options{FS: both}.withDefaults("")), old.db.Close())
}

// A scratchFS keeps the index of a directory in another one.
type scratchFS struct {
	vfs.FS
	scratch vfs.FS
}

func (s scratchFS) holding(name string) vfs.FS {
	if name == layout.IndexFile || name == layout.IndexDBFile {
		return s.scratch
	}
	return s.FS
}

func (s scratchFS) Open(name string) (vfs.File, error)     { return s.holding(name).Open(name) }
func (s scratchFS) Create(name string) (vfs.File, error)   { return s.holding(name).Create(name) }
func (s scratchFS) Database(name string) (*os.File, error) { return s.holding(name).Database(name) }

// replay replays the journal and fills in the results.
func (i *Inspection) replay() error {
	s := i.store
	saved, err := s.meta.Load()
	if err != nil {
		return err
	}
	saved.Journal.End = nil // read the whole journal, even after a clean shutdown
	pending, err := s.scanBacklog(saved)
	if err != nil && !errors.Is(err, ErrDamaged) {
		return err
	}
	found, err := s.replay(saved, pending, &i.salvaged)
	if err != nil && !errors.Is(err, ErrDamaged) {
		return err
	}
	i.Damage = err
	i.Journal = Journal{First: found.First, Last: found.Last, SegmentBytes: s.format.Get().SegmentBytes, Spares: found.Spares, Pending: found.Pending}
	i.Journal.Dir = s.format.Get().JournalDir()
	i.Used = s.storedBytes()
	i.Copysets = s.histories.States()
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
			layers, unreadable := i.store.layers(ref)
			if unreadable != nil {
				err = errors.Join(err, fmt.Errorf("chunk %v: %w", ref, unreadable))
			}
			for _, l := range layers {
				fn(l)
			}
		}
	}
	return err
}

// layers summarizes the layers of a chunk.
func (s *Store) layers(ref chunk.Ref) (layers []LayerInfo, err error) {
	err = s.index.Walk(ref, func(_ int, entry *index.Entry) error {
		i, found := slices.BinarySearchFunc(layers, entry.Seq, func(l LayerInfo, seq chunk.Seq) int { return cmp.Compare(l.Seq, seq) })
		if !found {
			layers = slices.Insert(layers, i, LayerInfo{Ref: ref, Seq: entry.Seq})
		}
		layers[i].Data += bits.OnesCount64(entry.Data)
		layers[i].Zeros += bits.OnesCount64(entry.Zero)
		return nil
	})
	return layers, err
}

// Verify checks the database, the journal, the reference counts and every block on disk. It passes
// each problem to report, and periodically passes the number of bytes verified, up to Used, to
// progress. It returns an error only if the verification itself fails.
func (i *Inspection) Verify(ctx context.Context, report func(Finding), progress func(done uint64)) error {
	damaged := func(err error) { report(Finding{Block: -1, Reason: err.Error()}) }
	if i.Damage != nil {
		damaged(i.Damage)
	}
	if intact, err := i.verifyDatabase(damaged); err != nil || !intact {
		return err // all other checks depend on the database
	}
	for _, state := range i.Copysets {
		if err := i.store.readTail(&state, &i.salvaged); err != nil {
			damaged(err)
		}
	}
	if i.store.format.Get().Corrected {
		report(Finding{Block: -1, Reason: layout.CorrectedFormat})
	}
	for _, correction := range i.store.mover.Devices().Corrections() {
		report(Finding{Block: -1, Reason: correction})
	}
	for _, f := range i.salvaged.findings {
		report(f)
	}
	if err := i.store.index.Audit(damaged); err != nil {
		damaged(err)
	}
	var done uint64
	err := i.store.check(ctx, report, func(ctx context.Context, blocks int) error {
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
	if err := bolt.Check(i.database); errors.Is(err, ErrDamaged) {
		damaged(err)
		return false, nil
	} else if err != nil {
		return false, fmt.Errorf("verify %s: %w", layout.IndexDBFile, err)
	}
	tx, err := i.store.meta.KV().Begin(false)
	if err != nil {
		return false, fmt.Errorf("verify %s: %w", layout.IndexDBFile, err)
	}
	defer tx.Rollback()
	intact = true
	for err := range tx.Check() {
		intact = false
		damaged(fmt.Errorf("%w: %s: %w", ErrDamaged, layout.IndexDBFile, err))
	}
	return intact, nil
}

// Close unlocks the directory.
func (i *Inspection) Close() error {
	s := i.store
	return errors.Join(s.closeFiles(), s.mover.Close(), os.RemoveAll(i.scratch), s.unlock())
}
