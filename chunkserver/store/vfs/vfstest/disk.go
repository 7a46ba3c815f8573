// Package vfstest provides an in-memory file system that simulates power failures, a full disk,
// corruption and I/O errors.
package vfstest

import (
	"errors"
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
	ErrPowerLoss = errors.New("the power is off")
	// ErrFault is returned by the operations that [Disk.Fail], [Disk.Aim] and [Disk.FailReads] select.
	ErrFault = errors.New("injected fault")
)

const sector = 512

// Disk is an in-memory vfs.FS that can lose power. A power failure keeps an arbitrary subset of the
// unsynced sectors, and an arbitrary prefix of each directory's unsynced operations.
type Disk struct {
	*machine
	dirs      map[string]*directory
	databases map[string]*database
	locked    bool
	pages     int64 // allocated
	capacity  int64 // in pages; 0: no limit
	inodes    int   // maximum number of files and directories; 0: no limit

	aim     aim                   // the next fault
	struck  string                // see Struck
	outage  outage                // see FailReads
	faults  map[string]int        // see Faults
	off     bool                  // the power has failed
	failing string                // prefix of the operations that fail; see Fail
	bad     sectors               // unreadable until rewritten
	counts  map[string]int        // operations by kind and top directory, such as "sync journal"
	before  func(op, name string) // called without locks before an operation; may be nil

	scarce   int  // number of upcoming opens that fail for lack of a file descriptor
	occupied bool // other programs have taken all free space

	sparseLogs bool // see PermitSparseLogs

	memory memory
}

// A machine holds the disks that lose power together.
type machine struct {
	mu    sync.Mutex // guards all of them
	disks []*Disk
}

// SharePower puts d, which must be unused, in the machine of other. A power failure then stops both. Each still loses
// its own unsynced changes, and needs its own [Disk.Lose] or [Disk.Killed].
func (d *Disk) SharePower(other *Disk) {
	other.mu.Lock()
	defer other.mu.Unlock()
	d.machine = other.machine
	d.disks = append(d.disks, d)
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
		d.faults["no file descriptor"]++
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
	fate fate
}

// fate is what a sync or a power failure does to a change.
type fate uint8

const (
	cached  fate = iota // in the page cache
	direct              // in the disk's cache
	durable             // written with RWF_DSYNC
	dropped             // its writeback failed, and the kernel has marked the pages clean
)

// persist applies c to the durable state of f.
func (f *inode) persist(c change) {
	if c.fate != dropped {
		c.apply(f.durable, &f.synced)
		return
	}
	for n := c.off / chunk.BlockSize; n*chunk.BlockSize < c.off+c.n; n++ {
		if f.durable[n] == nil {
			f.durable[n] = (*[chunk.BlockSize]byte)(zeros[:])
		}
	}
	f.synced = max(f.synced, c.off+c.n)
}

func NewDisk() *Disk {
	d := &Disk{
		dirs: make(map[string]*directory), databases: make(map[string]*database),
		counts: make(map[string]int), faults: make(map[string]int),
	}
	d.machine = &machine{disks: []*Disk{d}}
	d.dirs["."] = newDirectory()
	return d
}

func newDirectory() *directory {
	return &directory{names: make(map[string]*inode), durable: make(map[string]*inode)}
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
		if d.databases[name].lose(rng) {
			d.faults["torn transaction"]++
		}
	}
	d.pages = 0
	for node := range seen {
		d.pages += int64(len(node.pages)) + node.blank
	}
	d.restart("power loss")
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

// Killed simulates the death of the process. All its writes remain, synced or not.
func (d *Disk) Killed() {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, db := range d.databases {
		db.abandon()
		db.unseal()
	}
	d.restart("kill")
}

// restart ends the faults of one process. mu must be held.
func (d *Disk) restart(after string) {
	d.off, d.aim, d.struck, d.outage, d.locked, d.failing = false, aim{}, "", outage{}, false, ""
	d.faults[after]++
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
	for _, db := range d.databases {
		db.unseal()
	}
}

func (f *inode) lose(rng *rand.Rand) {
	mode := rng.IntN(4)
	for _, c := range f.pending {
		switch {
		case c.fate == durable || c.fate == dropped:
			f.persist(c)
		case mode == 0 || mode == 1 && rng.IntN(2) == 0:
			f.disk.faults["lost write"]++
		case mode == 2 && c.data != nil:
			f.disk.faults["torn write"]++
			c.tear(rng, f.durable, &f.synced)
		default:
			c.apply(f.durable, &f.synced)
		}
	}
	f.pending = nil
	f.size = f.synced
	f.pages = maps.Clone(f.durable)
}

// tear applies a random subset of the sectors of c.
func (c change) tear(rng *rand.Rand, pages map[int64]*[chunk.BlockSize]byte, size *int64) {
	var copied *[chunk.BlockSize]byte
	for off, end := c.off, int64(0); off < c.off+c.n; off = end {
		end = min(off-off%sector+sector, c.off+c.n)
		if rng.IntN(2) == 0 {
			continue
		}
		if n := off / chunk.BlockSize; copied == nil || pages[n] != copied {
			copied = copyOf(pages[n])
			pages[n] = copied
		}
		copy(copied[off%chunk.BlockSize:], c.data[off-c.off:end-c.off])
		*size = max(*size, end)
	}
}

// copyOf returns a copy of a page, which is nil in a hole.
func copyOf(page *[chunk.BlockSize]byte) *[chunk.BlockSize]byte {
	copied := new([chunk.BlockSize]byte)
	if page != nil {
		*copied = *page
	}
	return copied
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
		pages[n] = copyOf(pages[n])
		copy(pages[n][in:], piece)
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
	d.settle() // a later crash must not undo the checkpoint that has released this block
	d.bad = sectors{name, block}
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
	d.settle() // a later crash must not undo the checkpoint that has released this block
	c := change{off: off, n: int64(len(data)), data: slices.Clone(data)}
	c.apply(node.pages, &node.size)
	c.apply(node.durable, &node.synced)
}

// Lost reports whether the power has failed.
func (d *Disk) Lost() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.off
}

// Kill closes s with the effect of kill -9.
func (d *Disk) Kill(s io.Closer) {
	d.mu.Lock()
	d.powerOff()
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

// PermitSparseLogs lets OpenLog accept a file with holes. Only a store that has used up its reserve may need that.
func (d *Disk) PermitSparseLogs() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.sparseLogs = true
}

// Leave sets the capacity so that free bytes remain.
func (d *Disk) Leave(free int64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.capacity = d.pages + free/chunk.BlockSize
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
