package metadb

import (
	"fmt"
	"iter"
	"os"
	"time"

	"github.com/google/uuid"
	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/chunkserver/bolt"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/kv"
	"github.com/localsnap/localsnap/chunkserver/store/internal/layout"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

// A DB is an open database. It is safe for concurrent use.
type DB struct {
	db    *kv.DB
	store uuid.UUID
	name  string
}

// all iterates over a bucket. In meta.db, it must exist.
func (m *DB) all(tx *bbolt.Tx, b mirroredBucket) iter.Seq2[[]byte, []byte] {
	if m.name != layout.MetaFile {
		return b.All(tx, nil, nil)
	}
	return plainValues(tx, string(b))
}

// plainValues iterates over a bucket whose values have no checksums, or includes those.
func plainValues(tx *bbolt.Tx, name string) iter.Seq2[[]byte, []byte] {
	return func(yield func(key, value []byte) bool) {
		cursor := tx.Bucket([]byte(name)).Cursor()
		for key, value := cursor.First(); key != nil && yield(key, value); {
			key, value = cursor.Next()
		}
	}
}

const (
	bucketCopysets mirroredBucket = "copysets"
	bucketTokens   mirroredBucket = "tokens"
	bucketJournal  mirroredBucket = "journal"
)

var (
	keyStore     = []byte("store")
	keyState     = []byte("state")
	keyScrub     = []byte("scrub")
	keyDamage    = []byte("damage")
	keyMissing   = []byte("missing")
	keyEnd       = []byte("end")
	keyWitnesses = []byte("witnesses")
	keyCount     = []byte("count")
)

// metaMap is the initial size of the database's mapping. Remapping blocks until all read
// transactions end.
const metaMap = 1 << 30

// Open opens the database of a store. It creates an empty one if the file does not exist.
func Open(fs vfs.FS, name string, store uuid.UUID, readOnly bool) (*DB, error) {
	db, err := bolt.Open(name, 0o600, &bbolt.Options{
		ReadOnly:        readOnly,
		Timeout:         time.Second,
		FreelistType:    bbolt.FreelistMapType, // the freelist is stored: rebuilding it would slow Open
		InitialMmapSize: metaMap,
		OpenFile: func(name string, _ int, _ os.FileMode) (*os.File, error) {
			return fs.Database(name)
		},
	})
	if err != nil {
		return nil, err
	}
	return &DB{db: &kv.DB{DB: db}, store: store, name: name}, nil
}

// commit runs a transaction that must never be undone. If its meta page is corrupt later, bbolt
// silently uses the previous one, so an empty transaction follows.
func (m *DB) commit(fn func(*bbolt.Tx) error) error {
	if err := m.db.Update(fn); err != nil {
		return err
	}
	return m.Confirm()
}

// Confirm runs an empty transaction, so that a corrupt meta page cannot undo the previous one.
func (m *DB) Confirm() error {
	return m.db.Update(func(*bbolt.Tx) error { return nil })
}

// KV returns the underlying database, in which the index and the allocators have their own buckets.
func (m *DB) KV() *kv.DB { return m.db }

// Close closes the file.
func (m *DB) Close() error { return m.db.Close() }

// Sync makes the database's last transaction durable. After a kill or a failed fsync it may
// exist only in the page cache, and the next transaction would overwrite pages that the on-disk
// state still needs. The two meta pages are rewritten first, because the kernel may have marked
// them clean.
func (m *DB) Sync(fs vfs.FS) error {
	file, err := fs.Open(m.name)
	if err != nil {
		return fmt.Errorf("open %s: %w", m.name, err)
	}
	defer file.Close()
	pages := make([]byte, 2*m.db.Info().PageSize) // the file may be from a machine with other pages
	err = file.ReadAt(pages, 0)
	if err == nil {
		err = file.WriteAt(pages, 0)
	}
	if err == nil {
		err = file.Sync()
	}
	if err != nil {
		return fmt.Errorf("sync %s: %w", m.name, err)
	}
	return nil
}

// each calls valid for all keys of a bucket. It returns an error if one is not valid.
func (m *DB) each(tx *bbolt.Tx, name mirroredBucket, valid func(key, value []byte) bool) error {
	if tx.Bucket([]byte(name)) == nil && m.name == layout.MetaFile {
		return m.bad(name)
	}
	for key, value := range m.all(tx, name) {
		if !valid(key, value) {
			return m.bad(name)
		}
	}
	return nil
}

func (m *DB) bad(bucket mirroredBucket) error {
	return fmt.Errorf("%w: %s, bucket %s", chunk.ErrDamaged, m.name, bucket)
}
