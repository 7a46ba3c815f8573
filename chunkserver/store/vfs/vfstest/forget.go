package vfstest

import (
	"bytes"
	"maps"
	"math/rand/v2"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// A Moment is an earlier state of a [Disk]. Some drives report a flush while the data is still in their cache, so a
// power failure costs them flushed writes. A Moment is the start of the period whose writes such a drive can lose.
type Moment struct {
	dirs      map[string]directory
	files     map[*inode]inode
	databases map[string][]byte
}

// Now returns the current state, for [Disk.ForgetAll] or [Disk.ForgetSome]. The disk may be in use.
func (d *Disk) Now() *Moment {
	d.mu.Lock()
	defer d.mu.Unlock()
	m := &Moment{dirs: make(map[string]directory), files: make(map[*inode]inode), databases: make(map[string][]byte)}
	for name, dir := range d.dirs {
		m.dirs[name] = directory{durable: maps.Clone(dir.durable)}
		for _, names := range []map[string]*inode{dir.durable, dir.names} {
			for _, node := range names {
				if node != nil {
					m.files[node] = node.clone()
				}
			}
		}
	}

	for name, db := range d.databases {
		db.settle()
		m.databases[name] = bytes.Clone(db.settled)
	}
	return m
}

// clone returns a copy of the state that decides what a power failure leaves of f.
func (f *inode) clone() inode {
	return inode{disk: f.disk, durable: maps.Clone(f.durable), blank: f.blank, synced: f.synced, pending: slices.Clone(f.pending)}
}

// ForgetAll is [Disk.Lose] for a drive that loses its flushed writes in order. It leaves the disk as if the power had
// failed at the given moment.
func (d *Disk) ForgetAll(rng *rand.Rand, since *Moment) {
	d.revert(since)
	d.Lose(rng)
}

func (d *Disk) revert(to *Moment) {
	d.mu.Lock()
	defer d.mu.Unlock()
	clear(d.dirs)
	for name, dir := range to.dirs {
		d.dirs[name] = &directory{durable: maps.Clone(dir.durable)}
	}
	for node, old := range to.files {
		*node = old.clone()
	}

	for _, db := range d.databases {
		db.file.Close()
	}
	clear(d.databases)
	for name, content := range to.databases {
		d.databases[name] = &database{file: memoryFile(name, content), settled: bytes.Clone(content)}
	}
	d.faults["rollback"]++
}

// ForgetSome is [Disk.Lose] for a drive that loses its flushed writes out of order. Each page that has changed since
// the given moment returns to its content of that moment with the given probability. A page that did not exist then
// returns to zeros. The names and lengths of the files do not change.
func (d *Disk) ForgetSome(rng *rand.Rand, since *Moment, probability float64) {
	d.Lose(rng)
	d.mu.Lock()
	defer d.mu.Unlock()
	forgets := func(current, old []byte) bool {
		if bytes.Equal(current, old) || rng.Float64() >= probability {
			return false
		}
		d.faults["lost flushed page"]++
		return true
	}

	for _, dir := range sortedKeys(d.dirs) {
		for _, name := range sortedKeys(d.dirs[dir].names) {
			if node := d.dirs[dir].names[name]; node != nil {
				node.forget(since.files[node], forgets)
			}
		}
	}
	for _, name := range sortedKeys(d.databases) {
		d.databases[name].forget(since.databases[name], forgets)
	}
}

// forget gives the pages that forgets selects their durable content in old.
func (f *inode) forget(old inode, forgets func(current, old []byte) bool) {
	for _, c := range old.pending {
		if c.fate == durable {
			c.apply(old.durable, &old.synced)
		}
	}
	for _, n := range slices.Sorted(maps.Keys(f.pages)) {
		page := old.durable[n]
		if page == nil {
			page = (*[chunk.BlockSize]byte)(zeros[:])
		}
		if forgets(f.pages[n][:], page[:]) {
			f.pages[n], f.durable[n] = page, page
		}
	}
}

// forget gives the pages that forgets selects their content in old.
func (db *database) forget(old []byte, forgets func(current, old []byte) bool) {
	content := db.settled
	for off := 0; off+chunk.BlockSize <= len(content); off += chunk.BlockSize {
		page := zeros[:chunk.BlockSize]
		if off+chunk.BlockSize <= len(old) {
			page = old[off:][:chunk.BlockSize]
		}
		if forgets(content[off:][:chunk.BlockSize], page) {
			copy(content[off:], page)
		}
	}
	db.replace(content)
}
