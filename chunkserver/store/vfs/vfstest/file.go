package vfstest

import (
	"errors"
	"fmt"
	"io/fs"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

type diskFile struct {
	node *inode
	name string
	past bool // O_DIRECT
}

func (f *diskFile) ReadAt(p []byte, off int64) error {
	if err := f.pass(p, off); err != nil {
		return err
	}
	d := f.node.disk
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.off {
		return ErrPowerLoss
	}
	if err := d.readFault(f.name, off, len(p)); err != nil {
		return err
	}
	f.node.read(p, off)
	return nil
}

func (f *diskFile) ReadCached(p []byte, off int64) bool { return f.ReadAt(p, off) == nil }

func (f *diskFile) Descriptor() (uintptr, bool) { return 0, false }

func (f *inode) read(p []byte, off int64) {
	for len(p) > 0 {
		n, in := off/chunk.BlockSize, off%chunk.BlockSize
		var copied int
		if page := f.pages[n]; page != nil {
			copied = copy(p, page[in:])
		} else {
			copied = min(len(p), int(chunk.BlockSize-in))
			clear(p[:copied])
		}
		off, p = off+int64(copied), p[copied:]
	}
}

func (f *diskFile) WriteAt(p []byte, off int64) error {
	if err := f.pass(p, off); err != nil {
		return err
	}
	fate := cached
	if f.past {
		fate = direct
	}
	_, err := f.write(p, off, fate)
	return err
}

// write returns the disk's copy of p.
func (f *diskFile) write(p []byte, off int64, fate fate) (data []byte, err error) {
	d := f.node.disk
	d.mu.Lock()
	defer d.mu.Unlock()
	wasOff := d.off
	if err = d.faultOf("write", f.name, fate == direct); err != nil && (wasOff || !d.off || d.struck == Commit) {
		return nil, err // only the operation in progress when the power fails may have a partial effect
	}
	if d.off { // even a partial write may depend on the last transaction, such as one that freed its block
		d.settle()
	}
	data = d.memory.clone(p)
	if d.bad.among(f.name, off, int64(len(data))) {
		d.bad = sectors{}
	}
	return data, errors.Join(err, f.node.write(change{off, int64(len(data)), data, fate}))
}

func (f *diskFile) PassCache() { f.past = true }

// pass counts an O_DIRECT access, and rejects it if it is unaligned, as the kernel does.
func (f *diskFile) pass(p []byte, off int64) error {
	if !f.past {
		return nil
	}
	if !vfs.IsWhole(p) || off%chunk.BlockSize != 0 {
		return fmt.Errorf("%w: %d bytes at %d are not whole blocks", unix.EINVAL, len(p), off)
	}
	f.node.disk.passed(f.name)
	return nil
}

func (f *diskFile) WriteThrough(p []byte, off int64) error {
	if err := f.pass(p, off); err != nil {
		return err
	}
	if _, err := f.write(p, off, direct); err != nil {
		return err
	}
	return f.sync(true, func() {
		for i, c := range f.node.pending {
			if c.fate == direct && c.off == off { // the file's other changes stay as they are
				f.node.pending[i].fate = durable
			}
		}
	})
}

func (f *inode) write(c change) error {
	before := len(f.pages)
	if f.disk.capacity > 0 && f.disk.pages+f.lacks(c.off, len(c.data)) > f.disk.capacity {
		f.disk.faults["no space"]++
		return &fs.PathError{Op: "write", Path: "disk", Err: unix.ENOSPC}
	}
	c.apply(f.pages, &f.size)
	f.pending = append(f.pending, c)
	f.disk.pages += int64(len(f.pages) - before)
	return nil
}

// lacks returns the number of unallocated pages in a range.
func (f *inode) lacks(off int64, n int) (pages int64) {
	for page := off / chunk.BlockSize; page*chunk.BlockSize < off+int64(n); page++ {
		if f.pages[page] == nil {
			pages++
		}
	}
	return pages
}

// Allocate is durable immediately. Real file systems commit it soon, and callers that depend on it
// check after a restart.
func (f *diskFile) Allocate(n int64) error {
	d := f.node.disk
	d.mu.Lock()
	defer d.mu.Unlock()
	if err := d.fault("allocate", f.name); err != nil {
		return err
	}
	if d.capacity > 0 && d.pages+n/chunk.BlockSize > d.capacity {
		return unix.ENOSPC
	}
	f.node.blank = n / chunk.BlockSize
	d.pages += f.node.blank
	f.node.size, f.node.synced = n, n
	return nil
}

func (f *diskFile) Data(off int64) (start, end int64, err error) {
	d := f.node.disk
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.off {
		return 0, 0, ErrPowerLoss
	}
	for start = off; start < f.node.size && f.node.pages[start/chunk.BlockSize] == nil; {
		start += chunk.BlockSize
	}
	for end = start; f.node.pages[end/chunk.BlockSize] != nil; {
		end += chunk.BlockSize
	}
	return start, end, nil
}

func (f *diskFile) Punch(off, n int64) error {
	d := f.node.disk
	d.mu.Lock()
	defer d.mu.Unlock()
	if err := d.fault("punch", f.name); err != nil {
		return err
	}
	before := len(f.node.pages)
	c := change{off: off, n: n}
	c.apply(f.node.pages, &f.node.size)
	f.node.pending = append(f.node.pending, c)
	d.pages += int64(len(f.node.pages) - before)
	return nil
}

func (f *diskFile) Sync() error { return f.sync(f.past, f.node.flush) }

// flush makes all changes durable. The disk's mu must be held.
func (f *inode) flush() {
	for _, c := range f.pending {
		f.persist(c)
	}
	f.pending = nil
}

// sync runs persist unless the operation fails. As on Linux, a failed fsync drops the dirty pages:
// they stay readable, but no later sync writes them.
func (f *diskFile) sync(isDirect bool, persist func()) error {
	d := f.node.disk
	d.mu.Lock()
	before := d.before
	d.mu.Unlock()
	if before != nil {
		before("sync", f.name)
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	err := d.faultOf("sync", f.name, isDirect)
	if err == nil {
		persist()
	} else if !d.off && !isDirect {
		for i, c := range f.node.pending {
			if c.fate == cached && c.data != nil {
				f.node.pending[i].fate = dropped
			}
		}
	}
	return err
}

func (f *diskFile) WriteBack(off, n int64) {}

func (f *diskFile) Uncache(off, n int64) {}

func (f *diskFile) Size() (int64, error) {
	d := f.node.disk
	d.mu.Lock()
	defer d.mu.Unlock()
	return f.node.size, nil
}

func (f *diskFile) Close() error { return nil }
