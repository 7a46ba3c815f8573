package store

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

func fullFileSystems() [][]string {
	return fileSystems([]string{"mkfs.ext4", "-q", "-m", "0"}, []string{"mkfs.xfs", "-q"})
}

// As a file system fills, the store rejects writes in time, and can still checkpoint and delete. If
// another program takes the reserve too, the store stops. Acknowledged writes are intact when it
// reopens with free space.
func TestFullFileSystem(t *testing.T) {
	tier.Full(t)
	for _, mkfs := range fullFileSystems() {
		t.Run(mkfs[0], func(t *testing.T) {
			t.Parallel()
			dir := mountImage(t, mkfs)
			ballast, err := os.Create(filepath.Join(filepath.Dir(dir), "ballast"))
			must(t, err)
			defer ballast.Close()
			opts := small
			opts.CheckpointBytes, opts.ReserveBytes = 4<<20, 16<<20
			w := &filler{client: client{Store: mustOpen(t, dir, opts)}}
			leaveFree(t, ballast, 64<<20)
			w.fill(t, func() error { return w.Admit(16 * chunk.BlockSize) }, ErrNoSpace)
			if n := len(w.acked) * 16 * chunk.BlockSize; n < 8<<20 {
				t.Errorf("refused after %d bytes", n)
			}
			must(t, w.Checkpoint(context.Background()))
			w.check(t)

			w.must(t, chunk.Op{Kind: chunk.OpPurge, Ref: ref10, UpTo: chunk.MaxSeq})
			deleted := min(len(w.acked), chunk.Blocks/16)
			clear(w.acked[:deleted])
			w.Committed(0, w.lsn)
			must(t, w.Checkpoint(context.Background()))
			must(t, w.Admit(deleted*16*chunk.BlockSize/2))

			leaveFree(t, ballast, 0)
			w.fill(t, func() error { return nil }, ErrStopped)
			if err := w.Err(); !errors.Is(err, unix.ENOSPC) {
				t.Errorf("stopped by %v", err)
			}
			w.Close()
			must(t, ballast.Truncate(0))
			w.Store = mustOpen(t, dir, opts)
			w.check(t)
			must(t, w.Check(context.Background(), func(f Finding) { t.Error(f) }))
		})
	}
}

// With no free byte or inode, a store still applies ordered writes, closes, opens, and frees space
// when data is deleted.
func TestStartsOnFullFileSystem(t *testing.T) {
	tier.Full(t)
	for _, mkfs := range fullFileSystems() {
		t.Run(mkfs[0], func(t *testing.T) {
			t.Parallel()
			dir := mountImage(t, mkfs)
			opts := small
			opts.ReserveBytes = 16 << 20 * reserveShare
			c := &client{Store: mustOpen(t, dir, opts)}
			const chunks = 24
			for index := range uint32(chunks) {
				for block := 0; block < 256; block += 32 {
					c.must(t, writeOp(chunk.Ref{Volume: 1, Index: index}, 1, block, filled(32, 1)))
				}
			}
			ballast, err := os.Create(filepath.Join(filepath.Dir(dir), "ballast"))
			must(t, err)
			defer ballast.Close()
			leaveFree(t, ballast, 4<<20) // fallocate is much faster than the writes in occupy
			occupy(t, filepath.Dir(dir))
			for index := range uint32(4) { // ordered already
				c.must(t, writeOp(chunk.Ref{Volume: 2, Index: index}, 1, 0, filled(1, 2)))
			}
			if err := c.Admit(chunk.BlockSize); !errors.Is(err, ErrNoSpace) {
				t.Errorf("a write more: %v", err)
			}
			must(t, c.Close())
			occupy(t, filepath.Dir(dir))
			c.Store = mustOpen(t, dir, opts)
			for index := range uint32(4) {
				if got := c.mustRead(t, head(2), index, 0, 1); !bytes.Equal(got, filled(1, 2)) {
					t.Error("an ordered write is lost")
				}
			}
			before := freeSynced(t, dir)
			for index := range uint32(chunks) {
				c.must(t, chunk.Op{Kind: chunk.OpPurge, Ref: chunk.Ref{Volume: 1, Index: index}, UpTo: chunk.MaxSeq})
			}
			c.Committed(0, c.lsn)
			must(t, c.Checkpoint(context.Background()))
			if more := freeSynced(t, dir) - before; more < chunks<<20/4 {
				t.Errorf("%d bytes more are free after %d MiB were deleted", more, chunks)
			}
			must(t, c.Check(context.Background(), func(f Finding) { t.Error(f) }))
		})
	}
}

// occupy takes all bytes and inodes that are left in the file system of dir.
func occupy(t *testing.T, dir string) {
	t.Helper()
	ballast, err := os.CreateTemp(dir, "ballast")
	if err == nil {
		defer ballast.Close()
		for n := 1 << 20; n >= 1; n /= 2 {
			for p := make([]byte, n); err == nil; {
				_, err = ballast.Write(p)
			}
			err = nil
		}
	}
	for err == nil {
		var file *os.File
		if file, err = os.CreateTemp(dir, "ballast"); err == nil {
			must(t, file.Close())
		}
	}
	if !errors.Is(err, unix.ENOSPC) {
		t.Fatal(err)
	}
}

// filler writes one run of 16 blocks of volume 1 after the other.
type filler struct {
	client
	acked []byte // what was written to each run; 0: nothing
}

func (w *filler) place(run int) (ref chunk.Ref, block int) {
	return chunk.Ref{Volume: 1, Index: uint32(run / (chunk.Blocks / 16))}, run % (chunk.Blocks / 16) * 16
}

// fill writes until admit refuses or a write fails, which must be with an error
// that is want.
func (w *filler) fill(t *testing.T, admit func() error, want error) {
	t.Helper()
	var err error
	for err == nil && len(w.acked) < 100000 {
		if err = admit(); err != nil {
			break
		}
		ref, block := w.place(len(w.acked))
		b := byte(1 + len(w.acked)%250)
		if err = w.do(writeOp(ref, 1, block, filled(16, b))); err == nil {
			w.acked = append(w.acked, b)
			w.Committed(0, w.lsn)
		}
	}
	if !errors.Is(err, want) {
		t.Fatalf("after %d writes: %v, want %v", len(w.acked), err, want)
	}
}

func (w *filler) check(t *testing.T) {
	t.Helper()
	for run, b := range w.acked {
		ref, block := w.place(run)
		if !bytes.Equal(w.mustRead(t, head(1), ref.Index, block, 16), filled(16, b)) {
			t.Fatalf("run %d differs from the acknowledged write", run)
		}
	}
}

// leaveFree makes file so long that n bytes are left in its file system.
func leaveFree(t *testing.T, file *os.File, n int64) {
	t.Helper()
	for step := int64(64 << 20); step >= chunk.BlockSize; {
		space, err := vfs.Dir(filepath.Dir(file.Name())).Space()
		must(t, err)
		size, err := file.Seek(0, io.SeekEnd)
		must(t, err)
		if int64(space.Free.Bytes)-n < step || unix.Fallocate(int(file.Fd()), 0, size, step) != nil {
			step /= 2
		}
	}
}
