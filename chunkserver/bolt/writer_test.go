package bolt

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

func openEmpty(t *testing.T) *DB {
	db, err := Open(filepath.Join(t.TempDir(), "db"), 0o600, options)
	must(t, err)
	t.Cleanup(func() { must(t, db.Close()) })
	return db
}

func TestWriterKeepsOnlyWhatItCommits(t *testing.T) {
	t.Parallel()
	db := openEmpty(t)
	for name, commits := range map[string]bool{"committed": true, "discarded": false} {
		w, err := db.BeginWriter()
		must(t, err)
		must(t, w.Do(func(tx *bbolt.Tx) error { _, err := tx.CreateBucket([]byte(name)); return err }))
		if commits {
			must(t, w.Do((*bbolt.Tx).Commit))
		}
		must(t, w.Close())

		must(t, db.Update(func(tx *bbolt.Tx) error {
			if exists := tx.Bucket([]byte(name)) != nil; exists != commits {
				t.Errorf("the %s bucket exists: %t", name, exists)
			}
			return nil
		}))
	}
}

// bbolt panics at two corrupt meta pages, and keeps its write lock. No later call may wait for that lock.
func TestWriterThatCannotBeginBlocksNobody(t *testing.T) {
	t.Parallel()
	db := openEmpty(t)
	file, err := os.OpenFile(db.Path(), os.O_WRONLY, 0)
	must(t, err)
	_, err = file.WriteAt(make([]byte, 2*db.Info().PageSize), 0)
	must(t, errors.Join(err, file.Close()))

	for range 2 {
		if _, err := db.BeginWriter(); !errors.Is(err, chunk.ErrDamaged) || !db.Damaged() {
			t.Errorf("BeginWriter returns %v", err)
		}
	}
}
