// Package vfstest provides an in-memory file system that simulates power failures, a full disk,
// corruption and I/O errors.
package vfstest

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"path"
	"slices"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

var (
	// ErrPowerLoss is returned by every operation while the power is off.
	ErrPowerLoss = fmt.Errorf("the power is off: %w", unix.ENODEV)
	// ErrFault is returned by the operations that [Disk.Fail] selects.
	ErrFault = errors.New("injected fault")
)

const sector = 512

// Disk is an in-memory vfs.FS that can lose power. A power failure keeps an arbitrary subset of the
// unsynced sectors, and an arbitrary prefix of each directory's unsynced operations.
type Disk struct {
	mu        sync.Mutex
	dirs      map[string]*directory
	databases map[string]*database
	locked    bool
	pages     int64 // allocated
	capacity  int64 // in pages; 0: no limit
	inodes    int   // maximum number of files and directories; 0: no limit

	ops      int                   // mutations and syncs so far
	offAt    int                   // operation at which the power fails; 0: never
	off      bool                  // the power has failed
	misused  []string              // files that were modified while hard-linked
	unlinked bool                  // hard links are unsupported
	failing  string                // prefix of the operations that fail; see Fail
	bad      sectors               // unreadable until rewritten
	counts   map[string]int        // operations by kind and top directory, such as "sync journal"
	before   func(op, name string) // called without locks before an operation; may be nil

	scarce   int  // number of upcoming opens that fail for lack of a file descriptor
	occupied bool // other programs have taken all free space
}

// Occupy simulates other programs that take, or release, all free pages and inodes.
func (d *Disk) Occupy(all bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.occupied, d.capacity, d.inodes = all, 0, 0
	if all {
		d.capacity, d.inodes = d.pages, d.files()
	}
}

// Exhaust makes the next n opens fail for lack of a file descriptor.
func (d *Disk) Exhaust(n int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.scarce = n
}

// opens returns the error, if any, for the next open. mu must be held.
func (d *Disk) opens() error {
	switch {
	case d.off:
		return ErrPowerLoss
	case d.scarce > 0:
		d.scarce--
		return []error{unix.EMFILE, unix.ENFILE}[d.scarce%2]
	}
	return nil
}

// sectors identifies one block of a file.
type sectors struct {
	name  string
	block int64
}

func (s sectors) among(name string, off, n int64) bool {
	return s.name == name && s.block >= off/chunk.BlockSize && s.block*chunk.BlockSize < off+n
}

type directory struct {
	names   map[string]*inode // nil for a subdirectory
	durable map[string]*inode
	pending []func(map[string]*inode)
}

type inode struct {
	disk    *Disk
	pages   map[int64]*[chunk.BlockSize]byte
	durable map[int64]*[chunk.BlockSize]byte
	blank   int64 // pages that are allocated but never written
	size    int64
	synced  int64 // durable size
	pending []change
}

// change is a write, or a punch if data is nil.
type change struct {
	off  int64
	n    int64
	data []byte
}

func NewDisk() *Disk {
	d := &Disk{dirs: make(map[string]*directory), databases: make(map[string]*database), counts: make(map[string]int)}
	d.dirs["."] = newDirectory()
	return d
}

func newDirectory() *directory {
	return &directory{names: make(map[string]*inode), durable: make(map[string]*inode)}
}

// fault counts an operation and returns its injected error, if any. mu must be held.
func (d *Disk) fault(op, name string) error {
	d.ops++
	d.counts[op+" "+top(name)]++
	if d.off || d.offAt > 0 && d.ops >= d.offAt {
		d.off = true
		return ErrPowerLoss
	}
	if d.failing != "" && strings.HasPrefix(op+" "+name, d.failing) {
		return ErrFault
	}
	for _, db := range d.databases {
		db.settle()
	}
	return nil
}

func top(name string) string {
	top, _, _ := strings.Cut(name, "/")
	return top
}

// passed counts an O_DIRECT access.
func (d *Disk) passed(name string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.counts["pass "+top(name)]++
}

// Lose simulates a power cycle. rng decides which unsynced changes survive.
func (d *Disk) Lose(rng *rand.Rand) {
	d.mu.Lock()
	defer d.mu.Unlock()
	seen := make(map[*inode]bool)
	for _, parent := range sortedKeys(d.dirs) {
		dir := d.dirs[parent]
		for _, apply := range dir.pending[:rng.IntN(len(dir.pending)+1)] {
			apply(dir.durable)
		}
		dir.pending = nil
		dir.names = make(map[string]*inode)
		for _, name := range sortedKeys(dir.durable) {
			node := dir.durable[name]
			dir.names[name] = node
			if subdirectory := path.Join(parent, name); node == nil && d.dirs[subdirectory] == nil {
				d.dirs[subdirectory] = newDirectory() // its removal is lost
			}
			if node != nil && !seen[node] {
				seen[node] = true
				node.lose(rng)
			}
		}
	}
	for name := range d.dirs {
		if _, ok := d.dirs[path.Dir(name)].names[path.Base(name)]; name != "." && !ok {
			delete(d.dirs, name)
		}
	}
	for _, name := range sortedKeys(d.databases) {
		var err error
		if d.databases[name], err = d.databases[name].lose(rng); err != nil {
			panic(err)
		}
	}
	d.pages = 0
	for node := range seen {
		d.pages += int64(len(node.pages)) + node.blank
	}
	d.off, d.offAt, d.locked, d.failing = false, 0, false, ""
	if d.occupied { // including the space that the failure freed
		d.capacity, d.inodes = d.pages, d.files()
	}
}

// Interrupt sets a hook that runs before each operation, or clears it if fn is nil.
func (d *Disk) Interrupt(fn func(op, name string)) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.before = fn
}

// Permit runs do, which may modify hard-linked files without counting as a misuse.
func (d *Disk) Permit(do func()) {
	d.mu.Lock()
	misused := d.misused
	d.mu.Unlock()
	do()
	d.mu.Lock()
	defer d.mu.Unlock()
	d.misused = misused
}

// Killed simulates the death of the process. All its writes remain, synced or not.
func (d *Disk) Killed() {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, db := range d.databases {
		db.abandon()
	}
	d.off, d.offAt, d.locked, d.failing = false, 0, false, ""
}

// Crash simulates a power failure or, one time in four, a kill. It returns a description of which.
func (d *Disk) Crash(rng *rand.Rand) string {
	if rng.IntN(4) == 0 {
		d.Killed()
		return "killed"
	}
	d.Lose(rng)
	return "power lost"
}

// Fail injects ErrFault into operations whose kind and name start with failing, such as "sync
// journal". For the database, it can only fail all writes.
func (d *Disk) Fail(failing string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if op, name, _ := strings.Cut(failing, " "); op == "write" && d.isDatabase(name) {
		d.databases[name].seal()
	} else {
		d.failing = failing
	}
}

// Heal removes the injected faults.
func (d *Disk) Heal() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.failing = ""
	for name, db := range d.databases {
		d.databases[name] = db.unsealed()
	}
}

func (f *inode) lose(rng *rand.Rand) {
	mode := rng.IntN(4)
	for _, c := range f.pending {
		switch {
		case mode == 0 || mode == 1 && rng.IntN(2) == 0:
			continue
		case mode == 2 && c.data != nil:
			for off := int64(0); off < c.n; off += sector {
				if rng.IntN(2) == 0 {
					end := min(off+sector, c.n)
					change{c.off + off, end - off, c.data[off:end]}.apply(f.durable, &f.synced)
				}
			}
		default:
			c.apply(f.durable, &f.synced)
		}
	}
	f.pending = nil
	f.size = f.synced
	f.pages = maps.Clone(f.durable)
}

// apply applies c by replacing pages. It never modifies one, because the durable state, the current
// state and c share them.
func (c change) apply(pages map[int64]*[chunk.BlockSize]byte, size *int64) {
	if c.data == nil {
		for off := c.off; off < c.off+c.n; off += chunk.BlockSize {
			delete(pages, off/chunk.BlockSize)
		}
		return
	}
	for off, rest := c.off, c.data; len(rest) > 0; {
		n, in := off/chunk.BlockSize, off%chunk.BlockSize
		piece := rest[:min(len(rest), int(chunk.BlockSize-in))]
		off, rest = off+int64(len(piece)), rest[len(piece):]
		if len(piece) == chunk.BlockSize {
			pages[n] = (*[chunk.BlockSize]byte)(piece)
			continue
		}
		page := new([chunk.BlockSize]byte)
		if before := pages[n]; before != nil {
			*page = *before
		}
		copy(page[in:], piece)
		pages[n] = page
	}
	*size = max(*size, c.off+c.n)
}

func sortedKeys[V any](m map[string]V) []string {
	keys := make([]string, 0, len(m))
	for k := range m {
		keys = append(keys, k)
	}
	slices.Sort(keys)
	return keys
}

// Spoil makes a block of a file unreadable until it is written.
func (d *Disk) Spoil(name string, block int64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.bad = sectors{name, block}
}

// SomeBlock returns a random block of a file under directory top. name is "" if there is none.
func (d *Disk) SomeBlock(rng *rand.Rand, top string) (name string, block int64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	n := 0
	for _, dir := range sortedKeys(d.dirs) {
		for _, file := range sortedKeys(d.dirs[dir].names) {
			if node := d.dirs[dir].names[file]; path.Dir(dir) == top {
				for _, page := range slices.Sorted(maps.Keys(node.pages)) {
					if n++; rng.IntN(n) == 0 {
						name, block = path.Join(dir, file), page
					}
				}
			}
		}
	}
	return name, block
}

// Corrupt flips a byte of a file, durably.
func (d *Disk) Corrupt(name string, off int64) {
	b := d.Peek(name, off, 1)
	d.Poke(name, off, []byte{^b[0]})
}

// Peek returns n bytes of a file.
func (d *Disk) Peek(name string, off int64, n int) []byte {
	d.mu.Lock()
	defer d.mu.Unlock()
	node, err := d.find(name)
	if err != nil {
		panic(err)
	}
	p := make([]byte, n)
	node.read(p, off)
	return p
}

// Poke durably overwrites part of a file, bypassing fault injection.
func (d *Disk) Poke(name string, off int64, data []byte) {
	d.mu.Lock()
	defer d.mu.Unlock()
	node, err := d.find(name)
	if err != nil {
		panic(err)
	}
	c := change{off, int64(len(data)), slices.Clone(data)}
	c.apply(node.pages, &node.size)
	c.apply(node.durable, &node.synced)
}

// Lost reports whether the power has failed.
func (d *Disk) Lost() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.off
}

// CutAfter makes the power fail after n more operations, or never if n is 0.
func (d *Disk) CutAfter(n int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.offAt = 0
	if n > 0 {
		d.offAt = d.ops + n
	}
}

// Kill closes s with the effect of kill -9.
func (d *Disk) Kill(s io.Closer) {
	d.mu.Lock()
	d.off = true
	d.mu.Unlock()
	s.Close()
	d.Killed()
}

// Count returns the number of operations of a kind, such as "sync journal".
func (d *Disk) Count(what string) int {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.counts[what]
}

// Leave sets the capacity so that free bytes remain.
func (d *Disk) Leave(free int64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.capacity = d.pages + free/chunk.BlockSize
}

// LimitFiles bounds the number of files and directories.
func (d *Disk) LimitFiles(n int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.inodes = n
}

// RefuseLinks sets whether hard links are unsupported.
func (d *Disk) RefuseLinks(refused bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.unlinked = refused
}

// Names lists a directory, bypassing fault injection.
func (d *Disk) Names(dir string) []string {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.dirs[dir] == nil {
		return nil
	}
	return sortedKeys(d.dirs[dir].names)
}

// Misuses returns the files that were modified while hard-linked.
func (d *Disk) Misuses() []string {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.misused
}

// Unshared returns the allocated pages of each file that has a single link.
func (d *Disk) Unshared() map[string][]int64 {
	d.mu.Lock()
	defer d.mu.Unlock()
	names := make(map[*inode][]string)
	for dir, entries := range d.dirs {
		for name, node := range entries.names {
			if node != nil {
				names[node] = append(names[node], path.Join(dir, name))
			}
		}
	}
	pages := make(map[string][]int64)
	for node, all := range names {
		if len(all) == 1 {
			pages[all[0]] = slices.Collect(maps.Keys(node.pages))
		}
	}
	return pages
}
