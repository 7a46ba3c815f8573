package modeldrive

import (
	"bytes"
	"errors"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
	"github.com/localsnap/localsnap/integration/testkit/testneed"
)

// The store's crash tests assume that the durable writes of package vfs flush the drive. The tests in this file
// check that with real file systems.

// mounted returns a drive of the smallest size that XFS accepts, and its mount point.
func mounted(t *testing.T, fileSystem string) (*Drive, string) {
	testneed.Devices(t, "/dev/fuse", "/dev/loop-control")
	dir := filepath.Join(t.TempDir(), "drive")
	d, err := Mount(t.Context(), dir, fileSystem, 320<<20)
	must(t, err)
	t.Cleanup(func() { must(t, d.Close()) })
	return d, dir
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func createDirect(t *testing.T, dir, name string) vfs.File {
	file, err := vfs.Dir(dir).Create(name)
	must(t, err)
	t.Cleanup(func() { file.Close() })
	file.PassCache()
	return file
}

func TestDurableWritesFlush(t *testing.T) {
	for _, c := range []struct {
		name, fileSystem string
		journalsData     bool // ext4 then accepts O_DIRECT, but uses the page cache
	}{{"ext4", "ext4", false}, {"ext4 with data journaling", "ext4", true}, {"xfs", "xfs", false}} {
		t.Run(c.name, func(t *testing.T) {
			d, dir := mounted(t, c.fileSystem)
			if c.journalsData {
				loop, err := run(t.Context(), "findmnt", "--noheadings", "--output=SOURCE", dir)
				must(t, err)
				must(t, syscall.Unmount(dir, 0))
				must(t, syscall.Mount(loop, dir, "ext4", 0, "data=journal"))
			}
			checkFlushes(t, d, dir)
		})
	}
}

func checkFlushes(t *testing.T, d *Drive, dir string) {
	must(t, d.Use(Model{Flush: time.Microsecond})) // the zero Model counts nothing
	file := createDirect(t, dir, "file")
	log, err := vfs.Dir(dir).OpenLog("file")
	must(t, err)
	defer log.Close()
	ways := []struct {
		name  string
		write func(p []byte, off int64) error
	}{
		{"WriteThrough", file.WriteThrough},
		{"WriteBatch and Sync", func(p []byte, off int64) error {
			for _, left := range vfs.WriteBatch(file, []vfs.Write{{Off: off, Buffers: [][]byte{p}}}, nil) {
				must(t, file.WriteAt(left.Buffers[0], left.Off))
			}
			return file.Sync()
		}},
		{"a log", func(p []byte, off int64) error {
			must(t, log.Begin(off, p))
			_, err := log.Await()
			return err
		}},
	}
	var off int64
	for _, way := range ways {
		for _, size := range []int64{chunk.PartSize, chunk.MaxOp} {
			for pass := range byte(3) { // the first allocates the space
				want, got := vfs.Buffer(size), vfs.Buffer(size)
				copy(want, bytes.Repeat([]byte{1 + pass}, len(want)))
				before, err := d.Counters()
				must(t, err)
				must(t, way.write(want, off))
				after, err := d.Counters()
				must(t, err)
				must(t, file.ReadAt(got, off))
				if after.Flushes == before.Flushes {
					t.Errorf("%s of %d bytes, pass %d: the drive got no flush", way.name, size, pass)
				}
				if !bytes.Equal(got, want) {
					t.Errorf("%s of %d bytes, pass %d: the file has other content", way.name, size, pass)
				}
			}
			off += size
		}
	}
}

// The store continues after ENOSPC, and stops after any other error.
func TestDurableWriteReportsAFullDrive(t *testing.T) {
	for _, fileSystem := range []string{"ext4", "xfs"} {
		t.Run(fileSystem, func(t *testing.T) {
			_, dir := mounted(t, fileSystem)
			file := createDirect(t, dir, "file")
			space, err := vfs.Dir(dir).Space()
			must(t, err)
			const left = 8 << 20
			must(t, createDirect(t, dir, "ballast").Allocate(int64(space.Free.Bytes)-left))
			part := vfs.Buffer(chunk.PartSize)
			for off := int64(0); err == nil; off += chunk.PartSize {
				err = file.WriteThrough(part, off)
			}
			if !errors.Is(err, syscall.ENOSPC) {
				t.Errorf("got %v, want ENOSPC", err)
			}
		})
	}
}
