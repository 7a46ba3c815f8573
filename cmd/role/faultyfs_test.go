package role

import (
	"context"
	"path/filepath"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"

	"github.com/localsnap/localsnap/integration/testkit/testneed"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// A faultyFS is a FUSE mount of a directory, in which the reads or the writes of some files fail with EIO.
// It caches nothing, so a test can change the files behind it.
type faultyFS struct {
	mount, backing string
	reads, writes  atomic.Pointer[string] // patterns of the failing paths, relative to the mount; nil for none
}

// mountFaultyFS must be called outside virtual time, because the server's goroutines wait in system calls.
func mountFaultyFS(t *testing.T) *faultyFS {
	tier.Full(t)
	f := &faultyFS{mount: t.TempDir(), backing: t.TempDir()}
	root, err := fs.NewLoopbackRoot(f.backing)
	if err != nil {
		t.Fatal(err)
	}

	options := &fs.Options{MountOptions: fuse.MountOptions{DirectMountStrict: true, DisableXAttrs: true, DisableSplice: true}}
	server, err := fs.Mount(f.mount, &faultyNode{root.(*fs.LoopbackNode), f}, options)
	if err != nil {
		testneed.Missing(t, "root and FUSE: "+err.Error())
	}

	t.Cleanup(func() {
		if err := syscall.Unmount(f.mount, syscall.MNT_FORCE|syscall.MNT_DETACH); err != nil {
			t.Fatal(err)
		}
		server.Wait()
	})
	return f
}

func (f *faultyFS) repair() {
	f.reads.Store(nil)
	f.writes.Store(nil)
}

type faultyNode struct {
	*fs.LoopbackNode
	system *faultyFS
}

// A servedFile hides the file descriptor, with which the kernel would bypass the server.
type servedFile struct {
	fs.FileReader
	fs.FileWriter
	fs.FileReleaser
}

func served(file fs.FileHandle) fs.FileHandle {
	if file == nil {
		return nil
	}
	return servedFile{file.(fs.FileReader), file.(fs.FileWriter), file.(fs.FileReleaser)}
}

func (n *faultyNode) WrapChild(_ context.Context, child fs.InodeEmbedder) fs.InodeEmbedder {
	return &faultyNode{child.(*fs.LoopbackNode), n.system}
}

func (n *faultyNode) Open(ctx context.Context, flags uint32) (fs.FileHandle, uint32, syscall.Errno) {
	file, _, errno := n.LoopbackNode.Open(ctx, flags)
	return served(file), fuse.FOPEN_DIRECT_IO, errno
}

func (n *faultyNode) Create(ctx context.Context, name string, flags, mode uint32, out *fuse.EntryOut) (*fs.Inode, fs.FileHandle, uint32, syscall.Errno) {
	inode, file, _, errno := n.LoopbackNode.Create(ctx, name, flags, mode, out)
	return inode, served(file), fuse.FOPEN_DIRECT_IO, errno
}

func (n *faultyNode) Read(ctx context.Context, file fs.FileHandle, p []byte, offset int64) (fuse.ReadResult, syscall.Errno) {
	if n.fails(n.system.reads.Load()) {
		return nil, syscall.EIO
	}
	return file.(servedFile).Read(ctx, p, offset)
}

func (n *faultyNode) Write(ctx context.Context, file fs.FileHandle, p []byte, offset int64) (uint32, syscall.Errno) {
	if n.fails(n.system.writes.Load()) {
		return 0, syscall.EIO
	}
	return file.(servedFile).Write(ctx, p, offset)
}

// After ENOSYS, the kernel completes flushes and fsyncs by itself.

func (n *faultyNode) Flush(context.Context, fs.FileHandle) syscall.Errno { return syscall.ENOSYS }

func (n *faultyNode) Fsync(context.Context, fs.FileHandle, uint32) syscall.Errno {
	return syscall.ENOSYS
}

func (n *faultyNode) fails(pattern *string) bool {
	if pattern == nil {
		return false
	}
	matches, _ := filepath.Match(*pattern, n.Path(nil))
	return matches
}
