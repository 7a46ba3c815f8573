package vfstest

import (
	"encoding/binary"
	"io"
	"math/rand/v2"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

// database is the file that bbolt maps and syncs itself. bbolt writes a transaction's pages, syncs
// them, writes one of its two meta pages, and syncs again. A power failure during a commit
// therefore leaves either any subset of the pages, or all of them and the meta page.
//
// The Disk cannot see when a commit ends. It treats the last transaction as in progress until the
// store's next disk operation, or until a test damages a file, since nothing can depend on it before that.
// When the power fails, the file is sealed, so that a store that has yet to notice cannot commit.
type database struct {
	file      *os.File
	settled   []byte // content as of the disk's last operation
	abandoned uint64 // ID of a transaction left unsynced by a killed process
	sealed    bool
	scratch   []byte
}

// memoryFile returns a memfd with the given content.
func memoryFile(name string, content []byte) *os.File {
	fd, err := unix.MemfdCreate(name, unix.MFD_CLOEXEC|unix.MFD_ALLOW_SEALING)
	if err != nil {
		panic(err)
	}
	file := os.NewFile(uintptr(fd), name)
	if _, err := file.Write(content); err != nil {
		panic(err)
	}
	return file
}

// open returns a second handle of the file, which bbolt may close.
func (db *database) open() (*os.File, error) {
	fd, err := unix.Dup(int(db.file.Fd()))
	if err != nil {
		return nil, err
	}
	return os.NewFile(uintptr(fd), db.file.Name()), nil
}

// Offsets of the page size, the root's page, the freelist's page, the page count and the transaction ID in bbolt's two meta pages.
const (
	pageSizeOffset = 24
	rootOffset     = 32
	freelistOffset = 48
	pagesOffset    = 56
	txidOffset     = 64
)

// pageSize returns the page size of the machine that has created a database. If the file is empty or
// corrupt, it assumes this machine.
func pageSize(content []byte) int {
	if len(content) >= pageSizeOffset+4 {
		switch size := int(binary.LittleEndian.Uint32(content[pageSizeOffset:])); size {
		case 4 << 10, 16 << 10, 64 << 10:
			return size
		}
	}
	return os.Getpagesize()
}

// newest returns the larger of the two meta pages' values at off.
func newest(content []byte, off int) uint64 {
	var n uint64
	for size := pageSize(content); off < 2*size && off+8 <= len(content); off += size {
		n = max(n, binary.LittleEndian.Uint64(content[off:]))
	}
	return n
}

func transaction(content []byte) uint64 { return newest(content, txidOffset) }

// endsEmpty reports whether the last transaction changed nothing, so both meta pages have one root.
func endsEmpty(content []byte) bool {
	le := binary.LittleEndian
	return le.Uint64(content[rootOffset:]) == le.Uint64(content[pageSize(content)+rootOffset:])
}

// used returns a function that reports whether the last transaction in content needs a page.
func used(content []byte) func(page uint64) bool {
	le, free := binary.LittleEndian, make(map[uint64]bool)
	size := uint64(pageSize(content))
	if uint64(len(content)) > 2*size {
		meta := content[transaction(content)%2*size:]
		list := content[le.Uint64(meta[freelistOffset:])*size:]
		for i := range int(le.Uint16(list[10:])) {
			free[le.Uint64(list[16+8*i:])] = true
		}
	}
	return func(page uint64) bool { return page < uint64(len(content))/size && !free[page] }
}

// metas returns the start of the file up to the second transaction ID, or fewer bytes if that is not
// written yet. The result is valid until the next call.
func (db *database) metas() []byte {
	return db.head(pageSize(db.head(txidOffset)) + txidOffset + 8)
}

// head returns up to size bytes from the start of the file. The result is valid until the next call.
func (db *database) head(size int) []byte {
	db.scratch = slices.Grow(db.scratch[:0], size)
	n, _ := db.file.ReadAt(db.scratch[:size], 0)
	return db.scratch[:n]
}

// content returns the pages in use. It reuses the memory of b.
func (db *database) content(b []byte) []byte {
	metas := db.metas()
	size := int(max(2, newest(metas, pagesOffset))) * pageSize(metas)
	b = slices.Grow(b[:0], size)[:size]
	n, _ := db.file.ReadAt(b, 0)
	return b[:n]
}

// committed reports whether a transaction has ended since the disk's last operation.
func (db *database) committed() bool {
	next, id := transaction(db.settled)+1, make([]byte, 8)
	at := int(next%2)*pageSize(db.settled) + txidOffset
	if n, _ := unix.Pread(int(db.file.Fd()), id, int64(at)); n < len(id) || binary.LittleEndian.Uint64(id) < next {
		return false // the common case, which every operation of the disk checks
	}
	return transaction(db.metas()) != db.abandoned
}

// settle makes the committed transactions durable.
func (db *database) settle() {
	if db.settled == nil || db.committed() {
		db.settled = db.content(db.settled)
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
	db.sealed = true
}

// unseal undoes seal for the handles that are opened afterward.
func (db *database) unseal() {
	if db.sealed {
		db.replace(db.content(nil))
	}
}

func (db *database) replace(content []byte) {
	db.file.Close()
	db.file, db.sealed = memoryFile(db.file.Name(), content), false
}

// lose leaves the database as a power failure would, and reports whether it tore a transaction.
func (db *database) lose(rng *rand.Rand) (torn bool) {
	content := db.content(nil)
	// With several transactions, all but the last were durable before it began, and their pages are
	// unknown. An empty one that only confirms another does not count.
	count := transaction(content) - transaction(db.settled)
	torn = (count == 1 || count == 2 && endsEmpty(content)) && rng.IntN(2) == 0
	if torn {
		inUse := used(db.settled)                                                        // a later transaction may have begun to overwrite them
		old := append(db.settled, make([]byte, max(0, len(content)-len(db.settled)))...) // the file grew before the transaction
		size := pageSize(content)
		for off := 0; off < len(content); off += sector {
			if off < 2*size || inUse(uint64(off/size)) || rng.IntN(2) == 0 {
				copy(content[off:off+sector], old[off:])
			}
		}
	}
	db.replace(content)
	db.settled, db.abandoned = content, 0
	return torn
}
