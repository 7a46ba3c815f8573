// Package damagetest corrupts files for tests. In a bbolt file it aims at the pages in use, because
// damage to a free page has no effect.
package damagetest

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"

	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/chunkserver/bolt"
)

// A Kind is one way in which a disk changes a file.
type Kind string

// The kinds.
const (
	FlippedBit Kind = "flipped bit"
	ZeroedPage Kind = "zeroed page"
	StalePage  Kind = "stale page" // a page has its older content, as after a lost write
	Truncation Kind = "truncation"
)

// Kinds lists all kinds.
var Kinds = []Kind{FlippedBit, ZeroedPage, StalePage, Truncation}

// ErrNoTarget means that the file has no page that the damage would change.
var ErrNoTarget = errors.New("nothing to damage")

var pageSize = os.Getpagesize()

// Strike damages one random page of the file at path, and returns its number. older is an earlier
// content of the file, for StalePage. No other goroutine may write the file meanwhile.
func Strike(r *rand.Rand, path string, kind Kind, older []byte) (page int, err error) {
	content, err := os.ReadFile(path)
	if err != nil {
		return 0, err
	}
	if kind != StalePage {
		older = nil
	}

	targets := slices.DeleteFunc(livePages(content), func(id int) bool {
		return bytes.Equal(pageOf(content, id), pageOf(older, id))
	})
	if len(targets) == 0 {
		return 0, fmt.Errorf("%s: %w", path, ErrNoTarget)
	}
	page = targets[r.IntN(len(targets))]
	start := page * pageSize
	within := start + r.IntN(max(1, used(pageOf(content, page))))

	switch kind {
	case FlippedBit:
		return page, writeAt(path, []byte{content[within] ^ 1<<r.IntN(8)}, within)
	case Truncation:
		return page, os.Truncate(path, int64(within))
	default:
		length := min(pageSize, len(content)-start)
		return page, writeAt(path, pageOf(older, page)[:length], start)
	}
}

// FlipInRecord flips one bit in a key or a value of a bbolt file.
func FlipInRecord(r *rand.Rand, path string) error {
	content, err := os.ReadFile(path)
	if err != nil {
		return err
	}

	var records [][]byte // each is a key followed by its value, as in the file
	err = view(content, func(tx *bbolt.Tx) error {
		return tx.ForEach(func(_ []byte, b *bbolt.Bucket) error {
			return b.ForEach(func(key, value []byte) error {
				records = append(records, slices.Concat(key, value))
				return nil
			})
		})
	})
	if err != nil {
		return err
	}

	record := records[r.IntN(len(records))]
	return Flip(path, record, r.IntN(8*len(record)))
}

// Flip flips one bit of a text, wherever the file at path has that text.
func Flip(path string, text []byte, bit int) error {
	content, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	if !bytes.Contains(content, text) {
		return fmt.Errorf("%q in %s: %w", text, path, ErrNoTarget)
	}

	flipped := []byte{text[bit/8] ^ 1<<(bit%8)}
	for start := 0; ; start += len(text) {
		found := bytes.Index(content[start:], text)
		if found < 0 {
			return nil
		}
		start += found
		if err := writeAt(path, flipped, start+bit/8); err != nil {
			return err
		}
	}
}

// InMemory returns a path of the memory file that this process has created for name, or "" if there
// is none. Writing to it plays faulty memory.
func InMemory(name string) string {
	descriptors, _ := filepath.Glob("/proc/self/fd/*") // the pattern is valid
	for _, path := range descriptors {
		if target, _ := os.Readlink(path); target == "/memfd:"+name+" (deleted)" {
			return path
		}
	}
	return ""
}

// livePages returns the pages in use of a bbolt file, or all pages of another file.
func livePages(content []byte) (live []int) {
	for id := 0; id*pageSize < len(content); id++ {
		live = append(live, id)
	}

	_ = view(content, func(tx *bbolt.Tx) error { // fails for another kind of file
		live = slices.DeleteFunc(live, func(id int) bool {
			info, _ := tx.Page(id)
			return info == nil || info.Type == "free"
		})
		return nil
	})
	return live
}

// view opens a copy of an intact bbolt file.
func view(content []byte, fn func(*bbolt.Tx) error) error {
	file, err := bolt.NewMemoryFile("copy")
	if err != nil {
		return err
	}
	defer file.Close()
	if _, err := file.Write(content); err != nil {
		return err
	}

	db, err := bbolt.Open("copy", 0, &bbolt.Options{OpenFile: bolt.OpenerOf(file), ReadOnly: true, PreLoadFreelist: true})
	if err != nil {
		return err
	}
	defer db.Close()
	return db.View(fn)
}

// pageOf returns a copy of a page. It has zeros beyond the end of the content.
func pageOf(content []byte, id int) []byte {
	page := make([]byte, pageSize)
	copy(page, content[min(id*pageSize, len(content)):])
	return page
}

// used returns the length of a page without its trailing zeros.
func used(page []byte) int { return len(bytes.TrimRight(page, "\x00")) }

func writeAt(path string, data []byte, offset int) error {
	file, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	_, err = file.WriteAt(data, int64(offset))
	return errors.Join(err, file.Close())
}
