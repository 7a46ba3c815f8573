package bolt

import (
	"encoding/binary"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func openStored(t *testing.T, path string) *DB {
	t.Helper()
	db, err := Open(path, 0o600, &bbolt.Options{NoSync: true, NoGrowSync: true})
	must(t, err)
	return db
}

// guardAll checks the paths to all keys that fill writes.
func guardAll(tx *bbolt.Tx) error {
	for _, name := range GuardOf(tx).Buckets() {
		for key := range uint64(1000) {
			GuardOf(tx).Path(name, binary.BigEndian.AppendUint64(nil, key), key%2 == 0)
		}
	}
	return nil
}

// A Guard accepts all pages that bbolt writes, as its trees grow, merge and shrink.
func TestGuardAcceptsIntactFiles(t *testing.T) {
	t.Parallel()
	db, rng := openStored(t, filepath.Join(t.TempDir(), "file")), testseed.Rand(t, 0)
	defer db.Close()
	must(t, db.Update(guardAll))
	for range 40 {
		must(t, fill(db.DB, rng))
		must(t, db.Update(func(tx *bbolt.Tx) error {
			err, b := guardAll(tx), tx.Bucket([]byte("large"))
			for key, n := rng.Uint64N(1000), rng.IntN(1000); n > 0; key, n = (key+1)%1000, n-1 {
				err = errors.Join(err, b.Delete(binary.BigEndian.AppendUint64(nil, key)))
			}
			return err
		}))
		must(t, db.View(guardAll))
	}
}

// Without a Guard, these faults end the process or lose keys.
func TestGuardFindsCorruption(t *testing.T) {
	t.Parallel()
	for name, corrupt := range map[string]func(root page, id uint64){
		"cycle":          func(root page, id uint64) { le.PutUint64(root.element(0)[8:], id) },
		"other child":    func(root page, _ uint64) { le.PutUint64(root.element(0)[8:], root.child(1)) },
		"overflow pages": func(root page, _ uint64) { root[15] ^= 0x80 },
		"element count":  func(root page, _ uint64) { root[10]-- },
		"branch key":     func(root page, _ uint64) { root.key(1)[7] ^= 1 },
	} {
		path := filepath.Join(t.TempDir(), "file")
		db := openStored(t, path)
		must(t, fill(db.DB, testseed.Rand(t, 0)))
		var id uint64
		must(t, db.View(func(tx *bbolt.Tx) error {
			id = uint64(tx.Bucket([]byte("large")).RootPage())
			return nil
		}))
		must(t, db.Close())
		content, err := os.ReadFile(path)
		must(t, err)
		corrupt(content[int(id)*os.Getpagesize():], id)
		must(t, os.WriteFile(path, content, 0o600))
		if err := openStored(t, path).Update(guardAll); !errors.Is(err, chunk.ErrDamaged) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// bbolt keeps its write lock if a rollback cannot read the freelist. The next Update must not wait.
func TestUpdateAfterFailedRollback(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "file")
	db := openStored(t, path)
	file, err := os.OpenFile(path, os.O_WRONLY, 0)
	must(t, err)
	_, err = file.WriteAt(make([]byte, header), 2*int64(os.Getpagesize())) // the freelist of a new file
	must(t, errors.Join(err, file.Close()))
	for range 2 {
		if err := db.Update(guardAll); !errors.Is(err, chunk.ErrDamaged) {
			t.Errorf("Update = %v", err)
		}
	}
}
