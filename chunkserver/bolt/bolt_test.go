package bolt

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"go.etcd.io/bbolt"
	bbolterrors "go.etcd.io/bbolt/errors"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
)

var options = &bbolt.Options{NoFreelistSync: true, NoSync: true, Timeout: time.Second}

// fill writes and deletes keys, among them some that need several pages.
func fill(db *bbolt.DB, rng *rand.Rand) error {
	return db.Update(func(tx *bbolt.Tx) error {
		for _, name := range []string{"large", "small", "empty"} {
			b, err := tx.CreateBucketIfNotExists([]byte(name))
			if err != nil {
				return err
			}
			for range map[string]int{"large": 500, "small": 2}[name] {
				key := binary.BigEndian.AppendUint64(nil, rng.Uint64N(1000))
				value := make([]byte, rng.IntN(200))
				if rng.IntN(50) == 0 {
					value = make([]byte, 10_000)
				}
				if err := errors.Join(b.Put(key, value), b.Delete(binary.BigEndian.AppendUint64(nil, rng.Uint64N(1000)))); err != nil {
					return err
				}
			}
		}
		return nil
	})
}

// use opens a file, reads all of it, and writes to it.
func use(path string, rng *rand.Rand) error {
	if err := Check(path); err != nil {
		return err
	}
	return Try(path, func() error {
		db, err := bbolt.Open(path, 0o600, options)
		if err != nil {
			return err
		}
		err = db.View(func(tx *bbolt.Tx) error {
			return tx.ForEach(func(_ []byte, b *bbolt.Bucket) error {
				return b.ForEach(func(k, v []byte) error { return nil })
			})
		})
		return errors.Join(err, fill(db, rng), db.Close())
	})
}

// Any corruption is either harmless or an error. A panic in another goroutine would crash this
// test.
func TestDamageIsAnError(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "file")
	rng := testseed.Rand(t, 0)
	for range 5 {
		if err := use(path, rng); err != nil {
			t.Fatalf("a whole file: %v", err)
		}
	}
	whole, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	// bbolt doubles the size of a growing file, so up to half of it can be zeros that it never reads.
	written := len(bytes.TrimRight(whole, "\x00"))
	found := 0
	for seed := range testseed.Range(t, 300) {
		rng := rand.New(rand.NewPCG(seed, 3))
		b := append([]byte(nil), whole...)
		switch at := rng.IntN(written); rng.IntN(4) {
		case 0: // any bit
			b[at] ^= 1 << rng.IntN(8)
		case 1: // one near the beginning of a page, where it hurts
			b[at&^4095+rng.IntN(64)] ^= 1 << rng.IntN(8)
		case 2:
			clear(b[at&^511 : at&^511+512])
		case 3:
			b = b[:at]
		}
		// Another one each time: what has panicked may hold the last one for ever.
		path := fmt.Sprint(path, seed)
		if err := os.WriteFile(path, b, 0o600); err != nil {
			t.Fatal(err)
		}
		if err := use(path, rng); err != nil {
			found++
			if !errors.Is(err, chunk.ErrDamaged) && !errors.Is(err, bbolterrors.ErrIncompatibleValue) {
				t.Errorf("seed %d: %v", seed, err)
			}
		}
	}
	if found < 50 {
		t.Errorf("%d of 300 damaged files were found", found)
	}
}

// bbolt allocates space beyond its last page in advance. Damage there must not make the file unusable.
func TestDamagedTailIsHarmless(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "file")
	rng := testseed.Rand(t, 0)
	if err := use(path, rng); err != nil {
		t.Fatal(err)
	}
	pages := readPages(t, path)

	for _, tail := range []struct {
		name    string
		content []byte
	}{
		{"missing", nil},
		{"cut inside a page", make([]byte, 100)},
		{"overwritten", bytes.Repeat([]byte{0xff}, len(pages))},
	} {
		damaged := filepath.Join(t.TempDir(), "file")
		if err := os.WriteFile(damaged, slices.Concat(pages, tail.content), 0o600); err != nil {
			t.Fatal(err)
		}
		for range 2 { // the second use reads the pages that the first has added
			if err := use(damaged, rng); err != nil {
				t.Errorf("the tail is %s: %v", tail.name, err)
			}
		}
	}
}

// readPages returns a database's file up to the end of its last page.
func readPages(t *testing.T, path string) []byte {
	db, err := Open(path, 0o600, options)
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()

	var pages bytes.Buffer
	err = db.View(func(tx *bbolt.Tx) error {
		_, err := tx.WriteTo(&pages)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return pages.Bytes()
}

func TestTry(t *testing.T) {
	t.Parallel()
	if err := Try("file", func() error { return fs.ErrExist }); err != fs.ErrExist {
		t.Errorf("an error came back as %v", err)
	}
	err := Try("file", func() error { panic(fmt.Errorf("record: %w", chunk.ErrDamaged)) })
	if !errors.Is(err, chunk.ErrDamaged) {
		t.Errorf("panic with ErrDamaged: %v", err)
	}
	defer func() {
		if recover() == nil {
			t.Error("a mistake was taken for damage")
		}
	}()
	Try("file", func() error { return []error{}[len(t.Name())] })
}

// Truncation under a reader is an error too, and later calls return although bbolt still holds its
// locks.
func TestFault(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "file")
	if err := use(path, testseed.Rand(t, 0)); err != nil {
		t.Fatal(err)
	}
	db, err := Open(path, 0o600, options)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.Truncate(path, 0); err != nil {
		t.Fatal(err)
	}
	for _, transact := range []func(func(*bbolt.Tx) error) error{db.View, db.View, db.Update} {
		if err := transact(func(*bbolt.Tx) error { return nil }); !errors.Is(err, chunk.ErrDamaged) {
			t.Errorf("using a truncated file: %v", err)
		}
	}
	if err := db.Close(); err != nil {
		t.Error(err)
	}
}
