package kv

import (
	"os"
	"path/filepath"
	"testing"

	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/chunkserver/bolt"
)

// A database keeps the page size of the machine that has created it.
func TestMetaPagesOfOtherMachines(t *testing.T) {
	for _, pageSize := range []int{4 << 10, 16 << 10, 64 << 10} {
		path := filepath.Join(t.TempDir(), "db")
		db, err := bolt.Open(path, 0o600, &bbolt.Options{PageSize: pageSize})
		must(t, err)
		must(t, db.Close())
		content, err := os.ReadFile(path)
		must(t, err)
		read := func(p []byte, off int64) error {
			copy(p, content[min(int(off), len(content)):])
			return nil
		}

		if metas, err := readMetas(read); len(metas) != 2 {
			t.Errorf("pages of %d bytes: found %v, %v", pageSize, metas, err)
		}

		clear(content[:pageSize])
		if metas, err := readMetas(read); len(metas) != 1 {
			t.Errorf("pages of %d bytes, without the first: found %v, %v", pageSize, metas, err)
		}
		must(t, os.WriteFile(path, content, 0o600))
		must(t, bolt.Check(path))
	}
}
