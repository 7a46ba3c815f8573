// Package fusefile presents a disk as the only file of a FUSE file system, so that it can back a loop device.
//
// The serving process must never open that file, or a device or a mount on top of it. A thread that waits for its own
// process cannot be killed.
package fusefile

import (
	"context"
	"fmt"
	"path/filepath"
	"runtime"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"
)

const (
	fileNode  = fuse.FUSE_ROOT_ID + 1
	blockSize = 4096

	// maxRequest and maxRequests bound the memory of the requests in flight.
	maxRequest  = 1 << 20
	maxRequests = 32

	spareProcessors = 4

	// validSeconds is how long the kernel may cache the name and the attributes, which never change.
	validSeconds = 1 << 30
)

// A Disk is the content of the file. Its methods are called concurrently, with ranges within its size.
type Disk interface {
	Size() int64
	// Life ends when the disk has failed.
	Life() context.Context
	ReadAt(ctx context.Context, p []byte, off int64) error
	WriteAt(p []byte, off int64) error
	Zero(off, n int64) error
}

// Mount mounts a file system at the directory of path, in which path is the disk. The caller must then call serve,
// which returns when the kernel has ended the connection. Mount raises GOMAXPROCS.
func Mount(path string, disk Disk) (serve func(), err error) {
	options := &fuse.MountOptions{
		Name:              "localsnap",
		DirectMountStrict: true, // needs no fusermount
		MaxWrite:          maxRequest,
		MaxBackground:     maxRequests,
		ExtraCapabilities: fuse.CAP_ASYNC_DIO, // lets a loop device have several requests in flight
		DisableXAttrs:     true,
		DisableSplice:     true, // the data is in memory, so a pipe would only add system calls

		ExplicitDataCacheControl: true,
		// By default, a panic would fail only its request, and the disk would not know that it has lost a write.
		PanicHandler: func(cause any) fuse.Status { panic(cause) },
	}

	server, err := fuse.NewServer(fileSystem{fuse.NewDefaultRawFileSystem(), filepath.Base(path), disk}, filepath.Dir(path), options)
	if err != nil {
		return nil, fmt.Errorf("mount FUSE at %s: %w", filepath.Dir(path), err)
	}

	// The server keeps a thread for each core blocked in a read. Without spare processors, the Go runtime would take
	// one from such a thread for each request, which costs a job with small files a tenth of its time.
	runtime.GOMAXPROCS(runtime.GOMAXPROCS(0) + spareProcessors)
	return server.Serve, nil
}

// A fileSystem answers the requests of a loop device, and rejects all others.
type fileSystem struct {
	fuse.RawFileSystem
	name string
	disk Disk
}

// An interrupt reports that the caller of a request has got a signal. Block I/O ignores signals.
type interrupt = <-chan struct{}

func (f fileSystem) attributes(node uint64) fuse.Attr {
	if node == fileNode {
		return fuse.Attr{Ino: node, Mode: unix.S_IFREG | 0o600, Nlink: 1, Size: uint64(f.disk.Size()), Blksize: blockSize}
	}
	return fuse.Attr{Ino: node, Mode: unix.S_IFDIR | 0o700, Nlink: 2}
}

func (f fileSystem) Lookup(_ interrupt, _ *fuse.InHeader, name string, out *fuse.EntryOut) fuse.Status {
	if name != f.name {
		return fuse.ENOENT
	}
	*out = fuse.EntryOut{NodeId: fileNode, EntryValid: validSeconds, AttrValid: validSeconds, Attr: f.attributes(fileNode)}
	return fuse.OK
}

func (f fileSystem) GetAttr(_ interrupt, in *fuse.GetAttrIn, out *fuse.AttrOut) fuse.Status {
	*out = fuse.AttrOut{AttrValid: validSeconds, Attr: f.attributes(in.NodeId)}
	return fuse.OK
}

// StatFs gives a loop device the granularity of its discards.
func (f fileSystem) StatFs(_ interrupt, _ *fuse.InHeader, out *fuse.StatfsOut) fuse.Status {
	*out = fuse.StatfsOut{Bsize: blockSize, Frsize: blockSize, NameLen: unix.NAME_MAX}
	return fuse.OK
}

func (f fileSystem) Open(interrupt, *fuse.OpenIn, *fuse.OpenOut) fuse.Status { return fuse.OK }

// Fsync has nothing to flush. Its success shows the caller that the connection and the disk still work.
func (f fileSystem) Fsync(interrupt, *fuse.FsyncIn) fuse.Status { return statusOf(f.disk.Life().Err()) }

func (f fileSystem) Read(_ interrupt, in *fuse.ReadIn, p []byte) (fuse.ReadResult, fuse.Status) {
	p = p[:min(uint64(in.Size), f.bytesAfter(in.Offset))]
	if len(p) == 0 {
		return fuse.ReadResultData(nil), fuse.OK
	}
	if err := f.disk.ReadAt(f.disk.Life(), p, int64(in.Offset)); err != nil {
		return nil, fuse.EIO
	}
	return fuse.ReadResultData(p), fuse.OK
}

func (f fileSystem) Write(_ interrupt, in *fuse.WriteIn, p []byte) (uint32, fuse.Status) {
	if uint64(len(p)) > f.bytesAfter(in.Offset) {
		return 0, fuse.EINVAL
	}
	return uint32(len(p)), statusOf(f.disk.WriteAt(p, int64(in.Offset)))
}

// Fallocate serves a loop device's discards, and its requests to write zeros.
func (f fileSystem) Fallocate(_ interrupt, in *fuse.FallocateIn) fuse.Status {
	switch {
	case in.Mode&(unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_ZERO_RANGE) == 0:
		return fuse.ENOTSUP
	case in.Length > f.bytesAfter(in.Offset):
		return fuse.EINVAL
	}
	return statusOf(f.disk.Zero(int64(in.Offset), int64(in.Length)))
}

func (f fileSystem) bytesAfter(off uint64) uint64 {
	size := uint64(f.disk.Size())
	return size - min(off, size)
}

func statusOf(err error) fuse.Status {
	if err != nil {
		return fuse.EIO
	}
	return fuse.OK
}
