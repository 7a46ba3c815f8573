package store

import (
	"errors"
	"fmt"

	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/files"
	"github.com/localsnap/localsnap/chunkserver/store/internal/blockspace"
	"github.com/localsnap/localsnap/chunkserver/store/internal/index"
	"github.com/localsnap/localsnap/chunkserver/store/internal/layout"
	"github.com/localsnap/localsnap/chunkserver/store/internal/metadb"
	"github.com/localsnap/localsnap/chunkserver/store/journal"
	"github.com/localsnap/localsnap/chunkserver/store/layer"
	"github.com/localsnap/localsnap/chunkserver/store/slots"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

// Formats 4 to 6 store each layer in a file, and their checkpoint in meta.db. Open converts such a
// directory in four steps:
//
//  1. It reads the whole journal, and checks that the disk has space for steps 2 and 3.
//  2. It copies the last checkpoint to a new index. Slots are adopted in place, and the other blocks
//     are marked as in their layer file. It then replaces the format file. That is the commit point:
//     until then, the old version can still open the directory, and Open starts over after a crash.
//  3. It replays the journal, like that of any store.
//  4. While the store serves, it moves the blocks of the layer files to slots (move.go).
//
// The old engine may have changed layer files after its checkpoint, but only by journaled operations.
// Step 3 repeats those in other places, so such blocks are not read from the files again.

const (
	// importBytes is the memory of the records that step 2 saves together.
	importBytes = 16 << 20
	// indexShare is the inverse of an upper estimate of the index's size relative to the data.
	indexShare = 256
)

// A SpaceError is an [ErrNoSpace] for a directory that is too full to be converted. The directory is
// unchanged.
type SpaceError struct {
	Format     int
	Need, Free uint64 // bytes
}

func (e *SpaceError) Error() string {
	const mib = 1 << 20
	return fmt.Sprintf("the conversion from format %d needs %d MiB of free space, and there are %d MiB. Nothing was changed: free %d MiB, "+
		"if necessary by running the previous version and deleting snapshots or volumes",
		e.Format, (e.Need+mib-1)/mib, e.Free/mib, (e.Need+mib-1)/mib-e.Free/mib)
}

// Unwrap returns ErrNoSpace.
func (e *SpaceError) Unwrap() error { return ErrNoSpace }

// CheckConversion returns the error with which [Open] would refuse to convert dir, such as a
// [SpaceError]. It changes nothing, and returns nil unless dir has a store of a format before 7.
func CheckConversion(dir string, opts Options) error {
	overlay := vfs.NewOverlay(dir)
	f, found, err := layout.ReadFormat(overlay)
	if err != nil || !found || f.Version == Newest {
		return nil // Open reports other faults
	}
	unlock, err := overlay.Lock(layout.LockFile)
	if err != nil {
		return err
	}
	defer unlock()
	reserve, err := vfs.HoldReserve(overlay)
	if err != nil {
		return err
	}
	old, err := openOld(overlay, f)
	if err != nil {
		return err
	}
	defer old.db.Close()
	_, err = old.prepare(reserve.Room(), opts.withDefaults(dir))
	return err
}

// An oldDirectory is a directory in a format before 7, with its last checkpoint.
type oldDirectory struct {
	fs     vfs.FS
	format layout.Format
	db     *metadb.DB
	saved  *metadb.Checkpoint
	pinned map[slots.ID]struct{} // the result of prepare
}

// openOld reads the checkpoint of an old directory. The caller must close the database.
func openOld(dir vfs.FS, f layout.Format) (*oldDirectory, error) {
	if err := layout.RequireFile(dir, layout.MetaFile); err != nil {
		return nil, err
	}
	if f.Version == layout.Slotted {
		if err := layout.RequireFile(dir, files.SlotFile); err != nil {
			return nil, err
		}
	}
	db, err := metadb.Open(dir, layout.MetaFile, f.Store, true)
	if err != nil {
		return nil, err
	}
	saved, err := db.Load()
	if err != nil {
		return nil, errors.Join(err, db.Close())
	}
	return &oldDirectory{fs: dir, format: f, db: db, saved: saved}, nil
}

// convert runs steps 1 and 2, and returns the new format.
func convert(dir vfs.FS, reserve *vfs.Reserve, f layout.Format, opts Options) (layout.Format, error) {
	old, err := openOld(dir, f)
	if err != nil {
		return f, err
	}
	defer old.db.Close()
	if old.pinned, err = old.prepare(reserve.Room(), opts); err != nil {
		return f, err
	}
	opts.Log.Info("converting to format 7", "from", f.Version, "bytes", old.saved.Used*chunk.BlockSize)
	err = old.writeIndex(opts)
	if spendReserve(reserve, err) {
		err = old.writeIndex(opts)
	}
	if err != nil {
		return f, errors.Join(fmt.Errorf("convert from format %d: %w", f.Version, err), layout.RemoveAll(dir, layout.IndexDBFile, layout.IndexFile))
	}
	f.Version = Newest
	return f, f.Write(dir)
}

// prepare runs step 1, and returns the slots of the checkpoint's uncommitted entries. held is the space
// of the reserve files.
func (o *oldDirectory) prepare(held chunk.Room, opts Options) (pinned map[slots.ID]struct{}, err error) {
	// The reserve is for checkpoints. The conversion may take half of it, like the move of a layer file.
	need := uint64(o.saved.Used)*chunk.BlockSize/indexShare + chunk.PartSize + uint64(opts.ReserveBytes/2)
	scan, err := scanJournal(o.fs, layout.Devices{}, o.format, o.saved, func(r *journal.Record) {
		need += replayBytes(r)
		opts.Progress()
	})
	if err != nil {
		return nil, err
	}
	space, err := o.fs.Space()
	if err != nil {
		return nil, err
	}
	if free := space.Free.With(held).Bytes; free < need {
		return nil, &SpaceError{Format: int(o.format.Version), Need: need, Free: free}
	}
	return scan.pinned, nil
}

// replayBytes returns an upper bound on the space that the replay of a record takes. A flatten moves
// the parts that it shares out of their layer files.
func replayBytes(r *journal.Record) uint64 {
	switch {
	case r.Copied != nil:
		return uint64(len(r.Copied.Content))
	case r.Op == nil:
		return 0
	case r.Op.Kind == chunk.OpFlatten:
		return uint64(r.Op.Len) + 2*chunk.PartSize
	}
	return uint64(len(r.Op.Data))
}

// writeIndex durably copies the checkpoint to a new index, in place of one from an earlier attempt.
func (o *oldDirectory) writeIndex(opts Options) (err error) {
	if err := layout.RemoveAll(o.fs, layout.IndexDBFile, layout.IndexFile); err != nil {
		return err
	}
	to, err := openIndexed(o.fs, layout.IndexDBFile, o.format.Store, createFiles, opts)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, to.close()) }()
	layers, err := layer.Open(o.db.KV().DB)
	if err != nil {
		return err
	}
	refs, err := layers.Chunks()
	if err != nil {
		return err
	}
	for _, ref := range refs {
		if err := to.importChunk(layers, ref); err != nil {
			return err
		}
		opts.Progress()
	}
	for id, last := range o.saved.Ends() {
		to.index.SetHorizon(id, last) // the old formats have no tombstones
	}
	if err := to.saveFirst(o.saved, o.pinned); err != nil {
		return err
	}
	return o.fs.SyncDir(".")
}

// importChunk copies the metadata of a chunk.
func (x *indexed) importChunk(layers *layer.Table, ref chunk.Ref) error {
	copyset, parts, err := layers.Export(ref)
	if err != nil {
		return err
	}
	for i := range parts {
		p := &parts[i]
		fill := func(entry *index.Entry) error {
			for j := range index.Each(p.Data) {
				at := index.InLayerFile
				if p.Apart>>j&1 != 0 {
					at = index.Location(blockspace.First(p.Slot))
				}
				entry.Set(j, at+index.Location(j), p.Sums[j])
			}
			entry.Zero = p.Zero
			return nil
		}

		by := index.Stamp{Copyset: copyset, LSN: p.LSN}
		if p.Of.Seq == 0 || p.Of.Seq == 1 && p.Slot != 0 && !layers.Sole(p.Slot) {
			err = x.index.Inherit(p.Of, by, p.Apart, fill)
		} else {
			err = x.index.Edit(p.Of, by, fill)
		}
		if err != nil {
			return err
		}
	}
	if x.index.Stats().DirtyBytes < importBytes {
		return nil
	}
	return x.saveImported(nil, x.meta.KV().Update)
}

// saveImported saves the imported records in a transaction that update runs.
func (x *indexed) saveImported(pinned map[slots.ID]struct{}, update func(func(*bbolt.Tx) error) error) error {
	changes := x.index.Capture()
	changes.Pinned = pinned
	changes.Sparse = true // formats before 7 punch single blocks
	if err := x.index.WritePages(changes); err != nil {
		return err
	}
	if err := update(func(tx *bbolt.Tx) error { return x.index.Save(tx, changes) }); err != nil {
		return err
	}
	x.index.Saved(changes)
	return nil
}

// saveFirst saves the first checkpoint of a new index. pinned has the slots of its uncommitted entries.
func (x *indexed) saveFirst(c *metadb.Checkpoint, pinned map[slots.ID]struct{}) error {
	err := x.saveImported(pinned, func(saveIndex func(*bbolt.Tx) error) error { return x.meta.Save(c, saveIndex) })
	if err != nil {
		return err
	}
	return x.meta.SaveDamage(c.Damage) // also serves as meta.Confirm
}
