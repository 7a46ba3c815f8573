package bolt

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"io/fs"
	"os"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/internal/flock"
)

// Check verifies the page structure of the bbolt file at path, if it exists. When bbolt opens a
// file without a stored freelist, it walks all pages in a goroutine of its own, where a panic
// cannot be recovered.
//
// The file consists of equal-sized pages. The first two are meta pages, and the newer valid one
// applies. Its fields, by offset:
//
//	16 u32 magic | 24 u32 size of a page | 32 u64 page of the root
//	56 u64 number of pages | 64 u64 transaction | 72 u64 FNV-1a of bytes 16 to 72
//
// Every other page has a 16-byte header followed by 16-byte elements. Each element holds the offset
// from itself to its key, and the value follows the key:
//
//	u64 page | u16 1: branch, 2: leaf | u16 elements | u32 overflow pages
//	branch: u32 offset | u32 length of the key | u64 page
//	leaf:   u32 1: bucket | u32 offset | u32 length of the key | u32 of the value
//
// A bucket's value starts with the u64 page of its root, or 0 if the root follows inline.
func Check(path string) error {
	file, err := os.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	defer flock.Close(file)
	if unix.Flock(int(file.Fd()), unix.LOCK_SH|unix.LOCK_NB) != nil {
		return nil // another process has it open for writing, which bbolt.Open reports
	}
	info, err := file.Stat()
	if err != nil || info.Size() == 0 {
		return err
	}
	newest, err := ReadTree(path, file)
	if err != nil {
		return err
	}
	t := tree{path: path, file: file, pageSize: newest.PageSize, pages: newest.Pages}
	if have := uint64(info.Size()) / uint64(t.pageSize); t.pages == 0 || t.pages > have {
		return damage(path, "the file has %d pages, want %d", have, t.pages)
	}
	t.seen = make([]bool, t.pages)
	return t.walk(newest.Root, nil, nil)
}

var le = binary.LittleEndian

const (
	magic  = 0xED0CDAED
	header = 16 // bytes of a page header, and of an element

	branch = 1
	leaf   = 2
	bucket = 1
)

// tree holds the state of one Check.
type tree struct {
	path     string
	file     io.ReaderAt
	pageSize int
	pages    uint64
	seen     []bool // by page number
}

// read returns a page with its overflow pages.
func (t *tree) read(id uint64) ([]byte, error) {
	if id < 2 || id >= t.pages {
		return nil, damage(t.path, "page %d is out of range", id)
	}
	page := make([]byte, t.pageSize)
	if _, err := t.file.ReadAt(page, int64(id)*int64(t.pageSize)); err != nil {
		return nil, err
	}
	more := uint64(le.Uint32(page[12:]))
	if le.Uint64(page) != id || more >= t.pages-id {
		return nil, damage(t.path, "page %d has an invalid header", id)
	}
	for i := id; i <= id+more; i++ {
		if t.seen[i] {
			return nil, damage(t.path, "page %d is used twice", i)
		}
		t.seen[i] = true
	}
	if more == 0 {
		return page, nil
	}
	page = make([]byte, (1+int(more))*t.pageSize)
	_, err := t.file.ReadAt(page, int64(id)*int64(t.pageSize))
	return page, err
}

// walk checks the subtree at page id. Its keys must ascend within [from, to); a nil bound is open.
func (t *tree) walk(id uint64, from, to []byte) error {
	page, err := t.read(id)
	if err != nil {
		return err
	}
	kind, count := le.Uint16(page[8:]), int(le.Uint16(page[10:]))
	if kind != branch && kind != leaf || header*(1+count) > len(page) {
		return damage(t.path, "page %d has an invalid type or element count", id)
	}
	keys, values := make([][]byte, count), make([][]byte, count)
	for i := range count {
		at := header * (1 + i)
		element := page[at:]
		offset, key, value := le.Uint32(element), le.Uint32(element[4:]), uint32(0)
		if kind == leaf {
			offset, key, value = le.Uint32(element[4:]), le.Uint32(element[8:]), le.Uint32(element[12:])
		}
		end := uint64(offset) + uint64(key) + uint64(value)
		if end > uint64(len(element)) {
			return damage(t.path, "page %d has an element beyond its end", id)
		}
		keys[i], values[i] = element[offset:offset+key], element[offset+key:end]
		if i == 0 && bytes.Compare(keys[i], from) < 0 || i > 0 && bytes.Compare(keys[i], keys[i-1]) <= 0 || to != nil && bytes.Compare(keys[i], to) >= 0 {
			return damage(t.path, "page %d has keys out of order", id)
		}
	}
	for i := range count {
		element := page[header*(1+i):]
		switch {
		case kind == branch:
			next := to
			if i+1 < count {
				next = keys[i+1]
			}
			err = t.walk(le.Uint64(element[8:]), keys[i], next)
		case le.Uint32(element)&bucket == 0:
		case len(values[i]) < header:
			err = damage(t.path, "page %d has a truncated bucket", id)
		default:
			if root := le.Uint64(values[i]); root != 0 {
				err = t.walk(root, nil, nil)
			}
		}
		if err != nil {
			return err
		}
	}
	return nil
}
