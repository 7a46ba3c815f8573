package vfstest

import (
	"bytes"
	"sync"
)

// memory holds the data written to a Disk. Page faults in fresh memory would take most of the time
// of a test that creates many disks, so the slabs are pooled.
type memory struct {
	slabs []*slab
	free  []byte
}

type slab [1 << 20]byte

var (
	slabs = sync.Pool{New: func() any { return new(slab) }}
	zeros slab // never modified
)

// clone returns a copy of p that must not be modified.
func (m *memory) clone(p []byte) []byte {
	switch {
	case len(p) > len(zeros):
		return bytes.Clone(p)
	case bytes.Equal(p, zeros[:len(p)]):
		return zeros[:len(p)]
	case len(p) > len(m.free):
		next := slabs.Get().(*slab)
		m.free = next[:]
		if len(m.slabs) < maxSlabs {
			m.slabs = append(m.slabs, next)
		}
	}
	own := m.free[:copy(m.free, p)]
	m.free = m.free[len(p):]
	return own
}

// maxSlabs bounds the slabs that a Disk retains for Discard. The garbage collector frees the others.
const maxSlabs = 64

// Discard lets other disks reuse the memory of d, which must not be used again. Calling it is
// optional.
func (d *Disk) Discard() {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, s := range d.memory.slabs {
		slabs.Put(s)
	}
	for _, db := range d.databases {
		db.file.Close()
	}
	d.memory, d.dirs, d.databases, d.off = memory{}, nil, nil, true
}
