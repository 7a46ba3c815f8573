package vfstest

import (
	"encoding/binary"
	"errors"
	"io"
	"math/rand/v2"
	"os"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

// database is the file that bbolt maps and syncs itself. bbolt writes a transaction's pages, syncs
// them, writes one of its two meta pages, and syncs again. A power failure during a commit
// therefore leaves either any subset of the pages, or all of them and the meta page.
//
// The Disk cannot see when a commit ends. It treats the last transaction as in progress until the
// store's next disk operation, since nothing can depend on it before that.
type database struct {
	file      *os.File
	settled   []byte // content as of the disk's last operation
	abandoned uint64 // ID of a transaction left unsynced by a killed process
}

func newDatabase(name string, content []byte) (*database, error) {
	fd, err := unix.MemfdCreate(name, unix.MFD_CLOEXEC|unix.MFD_ALLOW_SEALING)
	if err != nil {
		return nil, err
	}
	db := &database{file: os.NewFile(uintptr(fd), name)}
	_, err = db.file.Write(content)
	return db, err
}

// open returns a second handle of the file, which bbolt may close.
func (db *database) open() (*os.File, error) {
	fd, err := unix.Dup(int(db.file.Fd()))
	if err != nil {
		return nil, err
	}
	return os.NewFile(uintptr(fd), db.file.Name()), nil
}

// Offsets of the page count and the transaction ID in bbolt's two meta pages.
const (
	pagesOffset = 56
	txidOffset  = 64
)

// newest returns the larger of the two meta pages' values at off.
func newest(content []byte, off int) uint64 {
	var n uint64
	for ; off < 2*chunk.BlockSize && off+8 <= len(content); off += chunk.BlockSize {
		n = max(n, binary.LittleEndian.Uint64(content[off:]))
	}
	return n
}

func transaction(content []byte) uint64 { return newest(content, txidOffset) }

// metas returns the meta pages, or fewer bytes if they are not written yet.
func (db *database) metas() []byte {
	b := make([]byte, 2*chunk.BlockSize)
	n, _ := db.file.ReadAt(b, 0)
	return b[:n]
}

// content returns the pages in use.
func (db *database) content() []byte {
	metas := db.metas()
	content := make([]byte, max(uint64(len(metas)), newest(metas, pagesOffset)*chunk.BlockSize))
	n, _ := db.file.ReadAt(content, 0)
	return content[:n]
}

// settle makes the committed transactions durable.
func (db *database) settle() {
	last := transaction(db.metas())
	if db.settled == nil || last != transaction(db.settled) && last != db.abandoned {
		db.settled = db.content()
	}
}

// abandon marks the last transaction as unsynced if it may have been in progress.
func (db *database) abandon() {
	if last := transaction(db.metas()); last == transaction(db.settled)+1 {
		db.abandoned = last
	}
}

// databaseFile exposes the database as a vfs.File.
type databaseFile struct {
	vfs.File
	disk *Disk
	db   *database
}

func (f *databaseFile) ReadAt(p []byte, off int64) error {
	n, err := f.db.file.ReadAt(p, off)
	if err == io.EOF {
		clear(p[n:])
		return nil
	}
	return err
}

func (f *databaseFile) WriteAt(p []byte, off int64) error {
	_, err := f.db.file.WriteAt(p, off)
	return err
}

func (f *databaseFile) Sync() error {
	f.disk.mu.Lock()
	defer f.disk.mu.Unlock()
	if err := f.disk.fault("sync", f.db.file.Name()); err != nil {
		return err
	}
	f.db.abandoned = 0
	f.db.settle()
	return nil
}

func (f *databaseFile) Close() error { return nil }

// seal makes all further writes to the file fail.
func (db *database) seal() {
	if _, err := unix.FcntlInt(db.file.Fd(), unix.F_ADD_SEALS, unix.F_SEAL_FUTURE_WRITE); err != nil {
		panic(err)
	}
}

// unsealed returns a writable copy.
func (db *database) unsealed() *database {
	free, err := newDatabase(db.file.Name(), db.content())
	if err := errors.Join(err, db.file.Close()); err != nil {
		panic(err)
	}
	return free
}

// lose returns the database as a power failure would leave it.
func (db *database) lose(rng *rand.Rand) (*database, error) {
	content := db.content()
	// With several transactions, all but the last were durable before it began, and their pages are
	// unknown.
	if transaction(content) == transaction(db.settled)+1 && rng.IntN(2) == 0 {
		old := make([]byte, len(content)) // the file grew before the transaction
		copy(old, db.settled)
		for off := 0; off < len(content); off += sector {
			if off < 2*chunk.BlockSize || rng.IntN(2) == 0 {
				copy(content[off:off+sector], old[off:])
			}
		}
	}
	lost, err := newDatabase(db.file.Name(), content)
	return lost, errors.Join(err, db.file.Close())
}
