package kv

import (
	"encoding/binary"
	"os"
	"path/filepath"
	"sync"
	"testing"

	"go.etcd.io/bbolt"
	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/chunkserver/bolt"
	"github.com/localsnap/localsnap/integration/testkit/hangtest"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// A lookup of pages that are not in memory must wait in a system call. A page fault would stop the process.
func TestHangingDriveStopsOnlyTheLookup(t *testing.T) {
	const bucket, keys = Bucket("numbers"), 1000
	key := func(i int) []byte { return binary.BigEndian.AppendUint32([]byte{1}, uint32(i)) }
	drive := hangtest.Mount(t)
	path := filepath.Join(drive.Dir(), "db")
	open := func() *DB {
		db, err := bolt.Open(path, 0o600, nil)
		must(t, err)
		return &DB{DB: db}
	}
	db := open()
	must(t, db.Update(func(tx *bbolt.Tx) error {
		for i := range keys {
			must(t, bucket.Put(tx, key(i), make([]byte, 100)))
		}
		return nil
	}))
	must(t, db.Close())

	db = open()
	defer db.Close()
	file, err := os.Open(path)
	must(t, err)
	defer file.Close()
	must(t, unix.Fadvise(int(file.Fd()), 0, 0, unix.FADV_DONTNEED))

	var lookup sync.WaitGroup
	var value int
	drive.WhileHanging(func() {
		lookup.Go(func() {
			err = db.View(func(tx *bbolt.Tx) error {
				value = len(bucket.Get(tx, key(keys/2)))
				return nil
			})
		})
	})
	lookup.Wait()
	if err != nil || value != 100 {
		t.Errorf("the lookup returned %d bytes and the error %v", value, err)
	}
}
