package bolt

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// treeImage returns a file with branch pages, and the ID of its last transaction.
func treeImage(t *testing.T) (image []byte, transaction uint64) {
	path := filepath.Join(t.TempDir(), "db")
	db, err := bbolt.Open(path, 0o600, &bbolt.Options{NoSync: true})
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()

	err = db.Update(func(tx *bbolt.Tx) error {
		transaction = uint64(tx.ID())
		b, err := tx.CreateBucket([]byte("records"))
		for i := 0; i < 200 && err == nil; i++ {
			err = b.Put(fmt.Appendf(nil, "%04d", i), make([]byte, 200))
		}
		return err
	})
	image, readErr := os.ReadFile(path)
	if err := errors.Join(err, readErr); err != nil {
		t.Fatal(err)
	}
	return image, transaction
}

// A badSector fails the reads at one offset.
type badSector struct {
	io.ReaderAt
	offset int64
}

func (b badSector) ReadAt(p []byte, offset int64) (int, error) {
	if offset == b.offset {
		return 0, syscall.EIO
	}
	return b.ReaderAt.ReadAt(p, offset)
}

func TestReadTreeSkipsUnreadableMetaPage(t *testing.T) {
	image, last := treeImage(t)
	var both io.ReaderAt = bytes.NewReader(image)
	for _, want := range []uint64{last, last - 1} {
		other := int64((want+1)%2) * int64(os.Getpagesize())
		if tree, err := ReadTree("db", badSector{bytes.NewReader(image), other}); tree.Transaction != want || err != nil {
			t.Errorf("got transaction %d, %v; want %d", tree.Transaction, err, want)
		}
		both = badSector{both, other}
	}

	if _, err := ReadTree("db", both); !errors.Is(err, syscall.EIO) {
		t.Errorf("without both pages: %v", err)
	}
}

// Each bit of a page's header and of its first element is checked.
func TestTreeCheck(t *testing.T) {
	image, _ := treeImage(t)
	tree, err := ReadTree("db", bytes.NewReader(image))
	if err != nil {
		t.Fatal(err)
	}
	var pages []uint64
	err = tree.Walk(func(uint64) bool { return false }, func(id uint64, _ []byte, _ []uint64) error {
		pages = append(pages, id)
		return nil
	})
	if err != nil || len(pages) < 4 {
		t.Fatalf("the pages are %v, %v", pages, err)
	}

	leafPage, branchPage := pages[0], pages[len(pages)-2] // children come first, and the list of buckets last
	for _, id := range []uint64{leafPage, branchPage} {
		for bit := range 8 * 2 * header {
			at := int(id)*tree.PageSize + bit/8
			image[at] ^= 1 << (bit % 8)
			if err := tree.Check(); !errors.Is(err, chunk.ErrDamaged) {
				t.Errorf("bit %d of page %d: %v", bit, id, err)
			}
			image[at] ^= 1 << (bit % 8)
		}
	}
}
