package bolt

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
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

// A cursor can step to an adjacent leaf, also to one with another parent. No earlier call may make a Guard skip one.
func TestGuardChecksAdjacentLeaves(t *testing.T) {
	t.Parallel()
	const name, keys = "deep", 3000
	key := func(i int) []byte { return fmt.Appendf(nil, "%0200d", i) }
	db, rng := openStored(t, filepath.Join(t.TempDir(), "file")), testseed.Rand(t, 0)
	defer db.Close()
	must(t, db.Update(func(tx *bbolt.Tx) error {
		b, err := tx.CreateBucket([]byte(name))
		for i := 0; i < keys && err == nil; i++ {
			err = b.Put(key(i), nil)
		}
		return err
	}))

	must(t, db.View(func(tx *bbolt.Tx) error {
		all, leaves := MemoryGuard(tx), make([]uint64, keys)
		for i := range leaves {
			leaves[i] = le.Uint64(all.descend(all.tree(name).root, key(i), false, false, false).leaf)
		}
		if count := len(slices.Compact(slices.Clone(leaves))); count <= maxKnownLeaves {
			t.Errorf("the tree has only %d leaves", count)
		}

		var g *Guard
		for step := range 4 * keys {
			if step%keys == 0 || step < keys/2 { // a new Guard has checked no neighbor by chance
				g = MemoryGuard(tx)
			}
			i, neighbors := rng.IntN(keys), rng.IntN(2) == 0
			g.Path(name, key(i), neighbors)

			reachable := leaves[i : i+1]
			if neighbors {
				reachable = leaves[max(0, i-1):min(keys, i+2)]
			}
			for _, id := range reachable {
				if _, checked := g.checked[id]; !checked {
					t.Fatalf("step %d to key %d has not checked page %d", step, i, id)
				}
			}
		}
		return nil
	}))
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
