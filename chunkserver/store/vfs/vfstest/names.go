package vfstest

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

// enter links name to node in its directory, or removes name.
func (d *Disk) enter(name string, node *inode, remove bool) {
	dir := d.dirs[path.Dir(name)]
	base := path.Base(name)
	apply := func(names map[string]*inode) {
		if remove {
			delete(names, base)
		} else {
			names[base] = node
		}
	}
	apply(dir.names)
	dir.pending = append(dir.pending, apply)
}

func (d *Disk) Open(name string) (vfs.File, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if err := d.opens(); err != nil {
		return nil, err
	}
	if d.failing == "open "+name {
		return nil, ErrFault
	}
	if d.isDatabase(name) {
		return &databaseFile{disk: d, db: d.databases[name]}, nil
	}
	node, err := d.find(name)
	if err != nil {
		return nil, err
	}
	return &diskFile{node: node, name: name}, nil
}

func (d *Disk) OpenLog(name string) (vfs.Log, error) {
	f, err := d.Open(name)
	if err != nil {
		return nil, err
	}
	l := &diskLog{diskFile: f.(*diskFile), begun: make(chan struct{}, 1), roused: make(chan struct{}, 1)}
	d.mu.Lock()
	defer d.mu.Unlock()
	if lacking := l.node.lacks(0, int(l.node.size)); lacking > 0 && !d.sparseLogs {
		return nil, fmt.Errorf("%w: %d blocks of %s were never written", unix.EINVAL, lacking, name)
	}
	return l, nil
}

// diskLog is a vfs.Log whose write becomes durable in Await.
type diskLog struct {
	*diskFile
	given, data   []byte // the caller's buffer, and a copy of it
	begun, roused chan struct{}
}

func (l *diskLog) Begin(off int64, p []byte) error {
	if !vfs.IsWhole(p) || off%chunk.BlockSize != 0 {
		return fmt.Errorf("%w: %d bytes at %d are not whole blocks", unix.EINVAL, len(p), off)
	}
	if l.given != nil {
		return errors.New("Begin while a write is in flight")
	}
	data, err := l.write(p, off, direct)
	l.given, l.data = p, data
	if err == nil {
		l.begun <- struct{}{}
	}
	return err
}

func (l *diskLog) Await() (ended bool, err error) {
	select {
	case <-l.begun:
	case <-l.roused:
		return false, nil
	}
	if !bytes.Equal(l.given, l.data) {
		return true, errors.New("buffer modified during the write")
	}
	l.given = nil
	return true, l.sync(true, l.node.flush)
}

func (l *diskLog) Rouse() {
	select {
	case l.roused <- struct{}{}:
	default:
	}
}

func (d *Disk) find(name string) (*inode, error) {
	dir := d.dirs[path.Dir(name)]
	if dir == nil || dir.names[path.Base(name)] == nil {
		return nil, &fs.PathError{Op: "open", Path: name, Err: fs.ErrNotExist}
	}
	return dir.names[path.Base(name)], nil
}

func (d *Disk) Create(name string) (vfs.File, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if err := d.opens(); err != nil {
		return nil, err
	}
	if err := d.fault("create", name); err != nil {
		return nil, err
	}
	if d.dirs[path.Dir(name)] == nil {
		return nil, &fs.PathError{Op: "create", Path: name, Err: fs.ErrNotExist}
	}
	if old, _ := d.find(name); old != nil && d.links(old) > 1 {
		panic(name + " is truncated while hard-linked")
	} else if old == nil {
		if err := d.full(); err != nil {
			return nil, &fs.PathError{Op: "create", Path: name, Err: err}
		}
	}
	node := &inode{disk: d, pages: make(map[int64]*[chunk.BlockSize]byte), durable: make(map[int64]*[chunk.BlockSize]byte)}
	d.enter(name, node, false)
	return &diskFile{node: node, name: name}, nil
}

// links counts the names of a file. mu must be held.
func (d *Disk) links(node *inode) int {
	n := 0
	for _, dir := range d.dirs {
		for _, other := range dir.names {
			if other == node {
				n++
			}
		}
	}
	return n
}

func (d *Disk) Link(oldname, newname string) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if err := d.fault("link", newname); err != nil {
		return err
	}
	node, err := d.find(oldname)
	if err != nil {
		return err
	}
	if other, _ := d.find(newname); other == nil {
		d.enter(newname, node, false)
	}
	return nil
}

func (d *Disk) Same(a, b string) (bool, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	one, err := d.find(a)
	if err != nil {
		return false, err
	}
	other, err := d.find(b)
	return one == other, err
}

func (d *Disk) Links(name string) (int, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	node, err := d.find(name)
	if err != nil {
		return 0, err
	}
	return d.links(node), nil
}

func (d *Disk) Allocated(name string) (uint64, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	node, err := d.find(name)
	if err != nil {
		return 0, err
	}
	return uint64(int64(len(node.pages))+node.blank) * chunk.BlockSize, nil
}

func (d *Disk) Mkdir(name string) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if err := d.fault("mkdir", name); err != nil {
		return err
	}
	if d.dirs[name] != nil {
		return nil
	}
	if err := d.full(); err != nil {
		return &fs.PathError{Op: "mkdir", Path: name, Err: err}
	}
	d.dirs[name] = newDirectory()
	d.enter(name, nil, false)
	return nil
}

func (d *Disk) Rename(oldname, newname string) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if err := d.fault("rename", oldname); err != nil {
		return err
	}
	if d.isDatabase(oldname) { // the names of databases are always durable
		if d.isDatabase(newname) {
			defer d.databases[newname].file.Close()
		}
		d.databases[newname] = d.databases[oldname]
		delete(d.databases, oldname)
		return nil
	}
	node, err := d.find(oldname)
	if err != nil {
		return err
	}
	old, _ := d.find(newname)
	if path.Dir(oldname) != path.Dir(newname) { // either directory's change may be durable without the other's
		d.enter(newname, node, false)
		d.enter(oldname, nil, true)
	} else {
		dir := d.dirs[path.Dir(oldname)]
		apply := func(names map[string]*inode) {
			delete(names, path.Base(oldname))
			names[path.Base(newname)] = node
		}
		apply(dir.names)
		dir.pending = append(dir.pending, apply)
	}
	d.release(old)
	return nil
}

// release frees the pages of a file whose last link is gone. mu must be held.
func (d *Disk) release(node *inode) {
	if node != nil && d.links(node) == 0 {
		d.pages -= int64(len(node.pages)) + node.blank
	}
}

func (d *Disk) Remove(name string) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	// Stores ignore a failed rmdir, and tests would take the empty directory for a leak.
	if err := d.fault("remove", name); err != nil && (!errors.Is(err, ErrFault) || d.dirs[name] == nil) {
		return err
	}
	if d.isDatabase(name) {
		defer delete(d.databases, name)
		return d.databases[name].file.Close()
	}
	if dir := d.dirs[name]; dir != nil {
		if len(dir.names) > 0 {
			return fmt.Errorf("remove %s: not empty", name)
		}
		// The removals inside it are durable no later than its own.
		dir.durable, dir.pending = make(map[string]*inode), nil
		delete(d.dirs, name)
		d.enter(name, nil, true)
		return nil
	}
	node, err := d.find(name)
	if err != nil {
		return err
	}
	d.enter(name, nil, true)
	d.release(node)
	return nil
}

func (d *Disk) List(dir string) ([]string, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if err := d.opens(); err != nil {
		return nil, err
	}
	if d.dirs[dir] == nil {
		return nil, nil
	}
	return sortedKeys(d.dirs[dir].names), nil
}

func (d *Disk) SyncDir(name string) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if err := d.opens(); err != nil {
		return err
	}
	if err := d.fault("syncdir", name); err != nil {
		return err
	}
	dir := d.dirs[name]
	if dir == nil {
		return &fs.PathError{Op: "open", Path: name, Err: fs.ErrNotExist}
	}
	for _, apply := range dir.pending {
		apply(dir.durable)
	}
	dir.pending = nil
	return nil
}

func (d *Disk) Lock(name string) (func() error, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.locked {
		return nil, errors.New("in use")
	}
	d.locked = true
	return func() error {
		d.mu.Lock()
		defer d.mu.Unlock()
		d.locked = false
		return nil
	}, nil
}

func (d *Disk) Space() (vfs.Space, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	free := chunk.Room{Bytes: 1 << 40, Files: chunk.Boundless}
	if d.capacity > 0 {
		free.Bytes = uint64(max(0, d.capacity-d.pages) * chunk.BlockSize)
	}
	if d.inodes > 0 {
		free.Files = uint64(max(0, d.inodes-d.files()))
	}
	return vfs.Space{Free: free, Taken: uint64(d.pages * chunk.BlockSize), Files: uint64(d.inodes)}, nil
}

// files counts files and directories. mu must be held.
func (d *Disk) files() int {
	seen := make(map[*inode]bool)
	for _, dir := range d.dirs {
		for _, node := range dir.names {
			seen[node] = true
		}
	}
	delete(seen, nil) // directories
	return len(d.dirs) + len(seen)
}

// full returns an error if no inode is free. mu must be held.
func (d *Disk) full() error {
	if d.inodes > 0 && d.files() >= d.inodes {
		d.faults["no inode"]++
		return unix.ENOSPC
	}
	return nil
}

func (d *Disk) Database(name string) (*os.File, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if err := d.opens(); err != nil {
		return nil, err
	}
	if !d.isDatabase(name) {
		d.databases[name] = &database{file: memoryFile(name, nil)}
	}
	return d.databases[name].open()
}

// isDatabase reports whether name is a database. mu must be held.
func (d *Disk) isDatabase(name string) bool {
	return d.databases[name] != nil
}
