package vfs

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// Dir returns the FS for a directory of the operating system. Each call resolves the path again.
func Dir(dir string) FS { return osFS{dir: dir, queue: newDriveQueue(sataQueue)} }

// Pin is like Dir, but opens the directory once and resolves all names from that handle. The FS stays
// on its file system if another one is mounted at dir. It must not be used after release.
func Pin(dir string) (_ FS, release func() error, err error) {
	handle, err := os.OpenFile(dir, os.O_RDONLY|unix.O_DIRECTORY, 0)
	if err != nil {
		return nil, nil, err
	}
	return osFS{dir, handle, newDriveQueue(queueLength(handle))}, handle.Close, nil
}

type osFS struct {
	dir    string
	handle *os.File // nil unless pinned
	queue  *driveQueue
}

func (d osFS) path(name string) string { return filepath.Join(d.dir, filepath.FromSlash(name)) }

// at returns the arguments that name a file in openat and its relatives.
func (d osFS) at(name string) (dirfd int, relative string) {
	if d.handle == nil {
		return unix.AT_FDCWD, d.path(name)
	}
	return int(d.handle.Fd()), name
}

// call runs a system call on a file until no signal interrupts it.
func (d osFS) call(op, name string, syscall func(dirfd int, relative string) error) error {
	for {
		switch err := syscall(d.at(name)); err {
		case nil:
			return nil
		case unix.EINTR:
		default:
			return &os.PathError{Op: op, Path: d.path(name), Err: err}
		}
	}
}

func (d osFS) Open(name string) (File, error) { return d.open(name, os.O_RDWR) }

func (d osFS) OpenLog(name string) (Log, error) {
	f, err := d.openFile(name, os.O_RDWR|unix.O_DSYNC|unix.O_DIRECT)
	direct := !errors.Is(err, unix.EINVAL)
	if !direct {
		f, err = d.openFile(name, os.O_RDWR|unix.O_DSYNC)
	}
	if err != nil {
		return nil, err
	}
	if direct { // without O_DIRECT, io_submit would block in Begin
		if writes, err := takeAsyncWrites(); err == nil { // AIO contexts may be exhausted, or forbidden in a container
			return &asyncLog{file: f.f, queue: d.queue, writes: writes}, nil
		}
	}
	return newBlockingLog(f), nil
}

func (d osFS) Create(name string) (File, error) {
	return d.open(name, os.O_RDWR|os.O_CREATE|os.O_TRUNC)
}

func (d osFS) open(name string, flags int) (File, error) {
	f, err := d.openFile(name, flags)
	if err != nil {
		return nil, err
	}
	return f, nil
}

// openFile opens a file whose reads do not update its access time. Even a cached read could otherwise wait for the drive.
func (d osFS) openFile(name string, flags int) (f osFile, err error) {
	err = d.call("open", name, func(dirfd int, relative string) error {
		fd, err := unix.Openat(dirfd, relative, flags|unix.O_CLOEXEC|unix.O_NOATIME, 0o600)
		if err == unix.EPERM { // only the file's owner may use O_NOATIME
			fd, err = unix.Openat(dirfd, relative, flags|unix.O_CLOEXEC, 0o600)
		}
		if err == nil {
			f = osFile{os.NewFile(uintptr(fd), d.path(name)), d.queue}
		}
		return err
	})
	return f, err
}

func (d osFS) Mkdir(name string) error {
	err := d.call("mkdir", name, func(dirfd int, relative string) error { return unix.Mkdirat(dirfd, relative, 0o700) })
	if errors.Is(err, fs.ErrExist) {
		return nil
	}
	return err
}

func (d osFS) Rename(oldname, newname string) error {
	_, to := d.at(newname)
	return d.call("rename", oldname, func(dirfd int, from string) error { return unix.Renameat(dirfd, from, dirfd, to) })
}

func (d osFS) Link(oldname, newname string) error {
	_, to := d.at(newname)
	err := d.call("link", oldname, func(dirfd int, from string) error { return unix.Linkat(dirfd, from, dirfd, to, 0) })
	for _, refusal := range []error{fs.ErrExist, unix.EMLINK, unix.EPERM, unix.EOPNOTSUPP, unix.ENOSYS} {
		if errors.Is(err, refusal) {
			return nil
		}
	}
	return err
}

func (d osFS) stat(name string) (st unix.Stat_t, err error) {
	err = d.call("stat", name, func(dirfd int, relative string) error { return unix.Fstatat(dirfd, relative, &st, 0) })
	return st, err
}

func (d osFS) Same(a, b string) (bool, error) {
	one, err := d.stat(a)
	if err != nil {
		return false, err
	}
	other, err := d.stat(b)
	return err == nil && one.Dev == other.Dev && one.Ino == other.Ino, err
}

func (d osFS) Links(name string) (int, error) {
	st, err := d.stat(name)
	return int(st.Nlink), err
}

func (d osFS) Allocated(name string) (uint64, error) {
	const statBlockSize = 512
	st, err := d.stat(name)
	return uint64(st.Blocks) * statBlockSize, err
}

func (d osFS) Remove(name string) error {
	return d.call("remove", name, func(dirfd int, relative string) error {
		if err := unix.Unlinkat(dirfd, relative, 0); err != unix.EISDIR {
			return err
		}
		return unix.Unlinkat(dirfd, relative, unix.AT_REMOVEDIR)
	})
}

func (d osFS) List(dir string) ([]string, error) {
	file, err := d.openFile(dir, os.O_RDONLY|unix.O_DIRECTORY)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	defer file.Close()
	names, err := file.f.Readdirnames(0)
	if err != nil {
		return nil, err
	}
	slices.Sort(names)
	return names, nil
}

func (d osFS) SyncDir(dir string) error {
	file, err := d.openFile(dir, os.O_RDONLY)
	if err != nil {
		return err
	}
	defer file.Close()
	return file.f.Sync()
}

func (d osFS) Lock(name string) (func() error, error) {
	file, err := d.openFile(name, os.O_RDWR|os.O_CREATE)
	if err != nil {
		return nil, err
	}
	f := file.f
	if err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		f.Close()
		if errors.Is(err, unix.EWOULDBLOCK) {
			return nil, fmt.Errorf("%s is in use by another process", d.dir)
		}
		return nil, fmt.Errorf("lock %s: %w", f.Name(), err)
	}
	// Unlock explicitly, because a child process shares the lock between its fork and exec.
	return func() error { return errors.Join(unix.Flock(int(f.Fd()), unix.LOCK_UN), f.Close()) }, nil
}

// Space reports no inode limit on file systems that have none, such as btrfs. On XFS, the inode
// count shrinks as the disk fills.
func (d osFS) Space() (Space, error) {
	var st unix.Statfs_t
	err := d.call("statfs", ".", func(dirfd int, relative string) error {
		if d.handle == nil {
			return unix.Statfs(relative, &st)
		}
		return unix.Fstatfs(dirfd, &st)
	})
	if err != nil {
		return Space{}, err
	}
	free := chunk.Room{Bytes: st.Bavail * uint64(st.Bsize), Files: st.Ffree}
	if st.Files == 0 {
		free.Files = chunk.Boundless
	}
	return Space{Free: free, Taken: (st.Blocks - st.Bfree) * uint64(st.Bsize), Files: st.Files}, nil
}

func (d osFS) Database(name string) (*os.File, error) {
	file, err := d.openFile(name, os.O_RDWR|os.O_CREATE)
	return file.f, err
}

type osFile struct {
	f     *os.File
	queue *driveQueue
}

func (o osFile) ReadAt(p []byte, off int64) error {
	requests := requestsFor(len(p))
	o.queue.enter(requests)
	defer o.queue.leave(requests)
	n, err := o.f.ReadAt(p, off)
	if err == io.EOF {
		clear(p[n:])
		return nil
	}
	return err
}

// ReadCached needs room in the drive's queue, because some kernels start to read a missing page.
func (o osFile) ReadCached(p []byte, off int64) bool {
	if !o.queue.hasRoom() {
		return false
	}
	into := unix.Iovec{Base: unsafe.SliceData(p)}
	into.SetLen(len(p))
	n, _, errno := unix.Syscall6(unix.SYS_PREADV2, o.f.Fd(), uintptr(unsafe.Pointer(&into)), 1, uintptr(off), uintptr(off>>32), unix.RWF_NOWAIT)
	return errno == 0 && int(n) == len(p)
}

func (o osFile) Descriptor() (uintptr, bool) { return o.f.Fd(), true }

func (o osFile) WriteAt(p []byte, off int64) error {
	_, err := o.f.WriteAt(p, off)
	return err
}

func (o osFile) WriteThrough(p []byte, off int64) error {
	requests := requestsFor(len(p))
	o.queue.enter(requests)
	defer o.queue.leave(requests)
	fd := o.f.Fd()
	if executed, err := inPoller(fd, func(w *asyncWrites) error { return w.begin(fd, off, p, unix.RWF_DSYNC) }); executed {
		return o.failed("write", err)
	}
	for len(p) > 0 {
		n, err := unix.Pwritev2(int(fd), [][]byte{p}, off, unix.RWF_DSYNC)
		switch {
		case err == unix.EINTR:
			continue
		case err == unix.ENOSYS || err == unix.EOPNOTSUPP:
			return errors.Join(o.WriteAt(p, off), o.Sync())
		case err != nil:
			return o.failed("write", err)
		}
		p, off = p[n:], off+int64(n)
	}
	return nil
}

// PassCache does nothing if the kernel rejects O_DIRECT, as on tmpfs.
func (o osFile) PassCache() {
	flags, err := unix.FcntlInt(o.f.Fd(), unix.F_GETFL, 0)
	if err == nil {
		_, _ = unix.FcntlInt(o.f.Fd(), unix.F_SETFL, flags|unix.O_DIRECT)
	}
}

func (o osFile) Allocate(n int64) error {
	err := unix.Fallocate(int(o.f.Fd()), 0, 0, n)
	if err == unix.EOPNOTSUPP {
		return nil
	}
	if err != nil {
		return &os.PathError{Op: "allocate", Path: o.f.Name(), Err: err}
	}
	return nil
}

func (o osFile) Data(off int64) (start, end int64, err error) {
	if start, err = o.f.Seek(off, unix.SEEK_DATA); errors.Is(err, unix.ENXIO) {
		return off, off, nil
	}
	if err == nil {
		end, err = o.f.Seek(start, unix.SEEK_HOLE)
	}
	return start, end, err
}

func (o osFile) Punch(off, n int64) error {
	err := unix.Fallocate(int(o.f.Fd()), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, off, n)
	if err == unix.EOPNOTSUPP {
		return nil // the space just stays allocated
	}
	if err != nil {
		return &os.PathError{Op: "punch", Path: o.f.Name(), Err: err}
	}
	return nil
}

// WriteBack does not wait for completion. Waiting would consume a write error that Sync must
// report.
func (o osFile) WriteBack(off, n int64) {
	_ = unix.SyncFileRange(int(o.f.Fd()), off, n, unix.SYNC_FILE_RANGE_WRITE)
}

func (o osFile) Sync() error {
	fd := o.f.Fd()
	if executed, err := inPoller(fd, func(w *asyncWrites) error { return w.beginSync(fd) }); executed {
		return o.failed("fdatasync", err)
	}
	o.queue.enter(o.queue.limit) // the dirty pages may fill the whole queue
	defer o.queue.leave(o.queue.limit)
	for {
		if err := unix.Fdatasync(int(fd)); err != unix.EINTR {
			return o.failed("fdatasync", err)
		}
	}
}

// failed adds the operation and the file's name to an error. It returns nil for nil.
func (o osFile) failed(op string, err error) error {
	if err == nil {
		return nil
	}
	return &os.PathError{Op: op, Path: o.f.Name(), Err: err}
}

// maxFolio is the size of the largest unit of the page cache: the memory that one page of 8-byte entries maps.
var maxFolio = int64(os.Getpagesize()) * int64(os.Getpagesize()/8)

// Uncache widens the range, because Linux drops only the folios that lie entirely within it.
func (o osFile) Uncache(off, n int64) {
	end := (off + n + maxFolio - 1) / maxFolio * maxFolio
	off -= off % maxFolio
	if n != 0 {
		n = end - off
	}
	_ = unix.Fadvise(int(o.f.Fd()), off, n, unix.FADV_DONTNEED)
}

func (o osFile) Size() (int64, error) {
	st, err := o.f.Stat()
	if err != nil {
		return 0, err
	}
	return st.Size(), nil
}

func (o osFile) Close() error { return o.f.Close() }
