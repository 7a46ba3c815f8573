package layout

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"slices"

	"github.com/google/uuid"
	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/chunkserver/store/journal"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

// A device is the open and locked directory of a journal on another file system. It has these files:
//
//	owner       the store and the move that the journal belongs to
//	owner.tmp   space for the next owner file
//	lock        flocked while the directory is open
//	journal/    segments and spares, as on a drive
type device struct {
	dir     string
	fs      vfs.FS // a deviceFS
	owner   owner  // zero if the directory is empty
	blame   Blame
	release func() error
}

// An owner is the content of the file "owner", which is only replaced atomically. It is little-endian:
//
//	 0 8   magic "LSOWNER\n"
//	 8 16  store UUID
//	24 u64 number of the move
//	32 u32 CRC32C of bytes 0 to 31
type owner struct {
	store uuid.UUID
	move  uint64

	corrected bool // the file has a flipped bit
}

const (
	ownerFile  = "owner"
	ownerMagic = "LSOWNER\n"
	ownerLen   = 36
)

// close releases the directory. d may be nil.
func (d *device) close() error {
	if d == nil {
		return nil
	}
	return d.release()
}

// files returns the file system for a [journal.Route]. d may be nil.
func (d *device) files() vfs.FS {
	if d == nil {
		return nil
	}
	return d.fs
}

func (d *device) fault(kind Fault, format string, args ...any) error {
	return d.blame(d.dir, kind, fmt.Errorf(format, args...))
}

// readOwner sets d.owner.
func (d *device) readOwner() error {
	d.owner = owner{}
	b, corrected, err := readSealed(d.fs, ownerFile, ownerLen)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil
	case err != nil:
		return d.blame(d.dir, Unfit, err)
	case len(b) != ownerLen-sealLen || string(b[:8]) != ownerMagic:
		return d.fault(Foreign, "file %q has an unknown format", ownerFile)
	}
	d.owner = owner{store: uuid.UUID(b[8:24]), move: binary.LittleEndian.Uint64(b[24:]), corrected: corrected}
	return nil
}

// writeOwner durably gives the directory to a store and a move.
func (d *device) writeOwner(store uuid.UUID, move uint64) error {
	b := binary.LittleEndian.AppendUint64(append([]byte(ownerMagic), store[:]...), move)
	d.owner = owner{store: store, move: move}
	temporary, err := d.fs.Open(ownerFile + tmpSuffix) // Create would free its space
	if errors.Is(err, fs.ErrNotExist) {
		temporary, err = d.fs.Create(ownerFile + tmpSuffix)
	}
	if err != nil {
		return err
	}
	if err := replaceWith(d.fs, ownerFile, temporary, seal(b)); err != nil {
		return err
	}
	if err := d.reserveOwner(); !errors.Is(err, unix.ENOSPC) {
		return err
	}
	return nil // the store works without the reservation
}

// reserveOwner allocates the temporary file that the next writeOwner overwrites. Each start after a clean stop writes
// the owner file, and must find space for it even if other programs have filled the device.
func (d *device) reserveOwner() error {
	file, err := d.fs.Create(ownerFile + tmpSuffix)
	if err != nil {
		return err
	}
	if err := writeAndClose(file, make([]byte, ownerLen)); err != nil {
		return err
	}
	return d.fs.SyncDir(".")
}

// checkStore returns an error unless the directory has a journal of the store.
func (d *device) checkStore(store uuid.UUID) error {
	switch d.owner.store {
	case store:
		return nil
	case uuid.Nil:
		return d.fault(Absent, "the directory has no file %q", ownerFile)
	}
	return d.fault(Foreign, "it belongs to store %v, not to %v", d.owner.store, store)
}

// checkCurrent returns an error unless the directory has the journal of a store and a move.
func (d *device) checkCurrent(store uuid.UUID, move uint64) error {
	if err := d.checkStore(store); err != nil || d.owner.move == move {
		return err
	}
	return d.fault(Stale, "it is that of move %d, and the store needs that of move %d", d.owner.move, move)
}

// A targetCheck returns an error unless a store with some placement may overwrite a directory.
type targetCheck func(*device, uuid.UUID, placement) error

// checkObsolete returns an error unless the directory has a journal that the store has left.
func (d *device) checkObsolete(store uuid.UUID, p placement) error {
	if err := d.checkStore(store); err != nil {
		return err
	}
	switch move := d.owner.move; {
	case move > p.moves:
		return d.fault(Stale, "it is that of move %d, and the store has made only %d; a copy of this drive may need it", move, p.moves)
	case move == p.current.move, move == p.previous.move:
		return d.fault(Foreign, "the store is using it, or a copy of it, under another path")
	}
	return nil
}

// checkVacant returns an error unless the directory is empty, or has a journal that the store has left.
func (d *device) checkVacant(store uuid.UUID, p placement) error {
	if d.owner.store != uuid.Nil {
		return d.checkObsolete(store, p)
	}
	names, err := d.fs.List(".")
	if err != nil {
		return err
	}
	for _, name := range names {
		if !slices.Contains([]string{LockFile, ownerFile + tmpSuffix, "lost+found"}, name) {
			return d.fault(Foreign, "the directory is not empty: it contains %q", name)
		}
	}
	return nil
}

// erase deletes the journal. It deletes the owner file last, so that it can be repeated.
func (d *device) erase() error {
	names, err := d.fs.List(journal.Dir)
	if err != nil {
		return err
	}
	for i := range names {
		names[i] = journal.Dir + "/" + names[i]
	}
	if err := RemoveAll(d.fs, append(names, journal.Dir)...); err != nil {
		return err
	}
	if err := d.fs.SyncDir("."); err != nil {
		return err
	}
	if err := RemoveAll(d.fs, ownerFile+tmpSuffix, ownerFile, LockFile); err != nil {
		return err
	}
	return d.fs.SyncDir(".")
}
