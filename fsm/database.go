package fsm

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"sync/atomic"

	"go.etcd.io/bbolt"
	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/chunkserver/bolt"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/fsm/internal/btree"
)

// A database is a state in a memory file. bbolt maps its file, and trusts every page. On a disk, a page
// could come back changed after the kernel has evicted it, and a page fault could kill or freeze the process.
type database struct {
	*bolt.DB
	file  *os.File // bbolt closes it
	index *indexVersions
	roots *atomic.Pointer[bucketRoots]
}

// ErrNewerFormat means that this version cannot open a state file or backup.
var ErrNewerFormat = errors.New("a newer version has written it")

// newDatabase returns the initial state of a new cluster. Errors call it name.
func newDatabase(name string) (database, error) {
	file, err := bolt.NewMemoryFile(name)
	if err != nil {
		return database{}, err
	}
	db, err := openDatabase(file)
	if err != nil {
		return database{}, err
	}

	db.index.reset(btree.New())
	err = db.update(func(s *State) error {
		if err := createBuckets(s.tx, oldestFormat); err != nil {
			return err
		}
		s.bootstrap()
		return nil
	})
	if err != nil {
		return database{}, errors.Join(err, db.Close())
	}
	return db, nil
}

func createBuckets(tx *bbolt.Tx, format uint64) error {
	for _, name := range bucketsOf(format) {
		if _, err := tx.CreateBucketIfNotExists([]byte(name)); err != nil {
			return err
		}
	}
	return nil
}

// loadCopy reads and verifies a copy that WriteTo has written. The result has no index yet.
func loadCopy(name string, r io.Reader) (database, error) {
	file, err := readIntoMemory(name, r)
	if err != nil {
		return database{}, err
	}
	return openVerified(file)
}

// loadSealed reads and verifies a state file or a backup.
func loadSealed(name string, r io.Reader) (database, error) {
	file, err := readIntoMemory(name, r)
	if err != nil {
		return database{}, err
	}
	if err := unseal(file); err != nil {
		return database{}, errors.Join(err, file.Close())
	}
	db, err := openVerified(file)
	if err != nil {
		return database{}, err
	}
	return db.completed()
}

// completed prepares a loaded state for queries and commands. It closes db if it fails.
func (db database) completed() (database, error) {
	err := db.Update(func(tx *bbolt.Tx) error {
		return createBuckets(tx, (&State{tx: tx}).Format()) // older versions created fewer buckets
	})
	if err == nil {
		db.noteRoots()
		err = db.deriveIndex()
	}
	if err != nil {
		return database{}, errors.Join(err, db.Close())
	}
	return db, nil
}

func readIntoMemory(name string, r io.Reader) (*os.File, error) {
	file, err := bolt.NewMemoryFile(name)
	if err != nil {
		return nil, err
	}
	if _, err := io.Copy(file, r); err != nil {
		return nil, errors.Join(err, file.Close())
	}
	return file, nil
}

// openVerified opens a memory file if its pages, its format and its records are valid. Otherwise it
// closes the file. It replaces a mostly empty file with a smaller one.
func openVerified(file *os.File) (database, error) {
	if err := checkPages(file); err != nil {
		return database{}, errors.Join(err, file.Close())
	}
	db, err := openDatabase(file)
	if err != nil {
		return database{}, err
	}

	err = db.View(func(tx *bbolt.Tx) error {
		if err := checkFormat(file.Name(), tx); err != nil {
			return err
		}
		(&State{tx: tx}).verify()
		return nil
	})
	if err != nil {
		return database{}, errors.Join(err, db.Close())
	}
	return db.compacted(), nil
}

// checkPages verifies a file before bbolt opens it. bbolt walks all pages in a goroutine of its own,
// where a panic would end the process.
func checkPages(file *os.File) error {
	tree, err := bolt.ReadTree(file.Name(), file)
	if err != nil {
		return err
	}
	info, err := file.Stat()
	if err != nil {
		return err
	}

	if have := uint64(info.Size()) / uint64(tree.PageSize); have < tree.Pages {
		return fmt.Errorf("%s: %w: the file has %d pages, want %d", file.Name(), chunk.ErrDamaged, have, tree.Pages)
	}
	return tree.Check()
}

// checkFormat returns an error unless this version supports the format of the state.
func checkFormat(name string, tx *bbolt.Tx) error {
	bolt.MemoryGuard(tx).Path(bucketMeta, keyFormat, false)
	meta := tx.Bucket([]byte(bucketMeta))
	if meta == nil {
		return fmt.Errorf("%s: %w: it contains no metadata", name, chunk.ErrDamaged)
	}
	got := meta.Get(keyFormat)
	if len(got) != len(number(Format)) {
		return fmt.Errorf("%s: %w: it has an invalid format number %x", name, chunk.ErrDamaged, got)
	}

	switch n := fromNumber(got); {
	case formatIsFlipped(meta, n):
		return fmt.Errorf("%s: %w: its format number %d has a flipped bit", name, chunk.ErrDamaged, n)
	case n > Format:
		return fmt.Errorf("%s has format %d, but this version supports only %d to %d: %w", name, n, oldestFormat, Format, ErrNewerFormat)
	case n < oldestFormat:
		return fmt.Errorf("%s has format %d, but this version supports only %d to %d", name, n, oldestFormat, Format)
	}
	return nil
}

// openDatabase runs bbolt on a memory file, and takes ownership of that file.
func openDatabase(file *os.File) (database, error) {
	db, err := bolt.Open(file.Name(), 0o600, &bbolt.Options{
		OpenFile:        bolt.OpenerOf(file),
		InitialMmapSize: mappingSize(),
		FreelistType:    bbolt.FreelistMapType,
		NoFreelistSync:  true,
		NoSync:          true,
	})
	if err != nil {
		_ = file.Close() // bbolt has closed it, unless it has panicked
		return database{}, err
	}
	return database{db, file, newIndexVersions(), new(atomic.Pointer[bucketRoots])}, nil
}

// When a file outgrows its mapping, bbolt maps it again. That waits for all read transactions, and all new ones wait
// for it. An unused mapping costs only address space, so a file gets one that it will not outgrow.
const (
	minMapping = 1 << 30
	maxMapping = 32 << 30
)

// mappingSize returns the size of a new file's mapping. It is smaller than maxMapping if the address space is limited,
// and then leaves most of that space to the heap and to copies of the state.
func mappingSize() int {
	const spared = 8
	size := maxMapping
	for ; size > minMapping; size /= 2 {
		probe, err := unix.Mmap(-1, 0, spared*size, unix.PROT_NONE, unix.MAP_PRIVATE|unix.MAP_ANON|unix.MAP_NORESERVE)
		if err == nil {
			_ = unix.Munmap(probe) // it cannot fail for a mapping that has just been made
			break
		}
	}
	return size
}

// verify checks all pages, records and index entries that a view sees. Like any query, it panics with
// chunk.ErrDamaged at a corrupt record.
func (db database) verify(ctx context.Context, s *State) error {
	tx, pageSize := s.tx, db.Info().PageSize
	tree := bolt.Tree{
		Path:     db.file.Name(),
		File:     db.file,
		PageSize: pageSize,
		Root:     uint64(tx.Cursor().Bucket().RootPage()),
		Pages:    uint64(tx.Size()) / uint64(pageSize),
	}
	if err := tree.Check(); err != nil {
		return err
	}

	if err := checkFormat(db.file.Name(), tx); err != nil { // the format was valid when the state was opened
		return fmt.Errorf("%w: %v", chunk.ErrDamaged, err)
	}
	return (&State{tx: tx, tree: s.tree}).until(ctx, func(s *State) error {
		s.verify()
		return nil
	})
}
