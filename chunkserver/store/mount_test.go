package store

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"

	"github.com/google/uuid"
	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/files"
	"github.com/localsnap/localsnap/chunkserver/store/internal/blockspace"
	"github.com/localsnap/localsnap/chunkserver/store/internal/layout"
	"github.com/localsnap/localsnap/chunkserver/store/slots"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"github.com/localsnap/localsnap/integration/testkit/testneed"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// A flatten copies no data on any file system.
func TestFlattenSharesBlocks(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	for _, mkfs := range fileSystems([]string{"mkfs.ext4", "-q"}, []string{"mkfs.xfs", "-q"}, []string{"mkfs.btrfs", "-q"}) {
		t.Run(mkfs[0], func(t *testing.T) {
			dir := mountImage(t, mkfs)
			opts := small
			opts.SegmentBytes, opts.QueueBytes = 2<<20, 4<<20
			c := &client{Store: mustOpen(t, dir, opts)}
			const run = chunk.MaxOp / chunk.BlockSize
			for block := 0; block < chunk.Blocks; block += run {
				c.must(t, writeOp(ref10, 1, block, bytes.Repeat(stamped(uint64(block+1), 1), run)))
			}
			parent := chunk.NewView(1, chunk.NewLineage().Freeze(1), nil)
			clone := chunk.NewView(2, chunk.NewLineage(), parent)
			want := c.mustRead(t, clone, 0, 0, chunk.Blocks)
			before := freeSynced(t, dir)
			for off := uint32(0); off < chunk.Size; off += chunk.MaxOp {
				c.must(t, chunk.Op{
					Kind: chunk.OpFlatten, Ref: chunk.Ref{Volume: 2}, Off: off, Len: chunk.MaxOp,
					Views: []*chunk.View{chunk.NewView(2, chunk.NewLineage().Freeze(1), parent)},
				})
			}
			// The journal may still be preallocating its next segment.
			if taken := before - freeSynced(t, dir); taken >= chunk.Size/8+opts.SegmentBytes {
				t.Errorf("flattening %d bytes took %d", chunk.Size, taken)
			}
			if !bytes.Equal(c.mustRead(t, chunk.NewView(2, chunk.NewLineage(), nil), 0, 0, chunk.Blocks), want) {
				t.Error("the flattened clone differs")
			}
			must(t, c.Check(context.Background(), func(f Finding) { t.Error(f) }))
		})
	}
}

// Slots are written with O_DIRECT while buffered reads and readahead cover their neighbors. Both
// kinds of read must return the latest write.
func TestDirectAndBufferedIOAreCoherent(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	for _, mkfs := range fileSystems([]string{"mkfs.ext4", "-q"}, []string{"mkfs.xfs", "-q"}, []string{"mkfs.btrfs", "-q"}) {
		t.Run(mkfs[0], func(t *testing.T) {
			dir := vfs.Dir(filepath.Dir(mountImage(t, mkfs)))
			x, err := openIndexed(dir, layout.IndexDBFile, uuid.New(), createFiles, Options{Log: slog.New(slog.DiscardHandler)})
			must(t, err)
			defer x.close()
			set := x.data
			const n = 16
			read := func(id slots.ID) []byte {
				got, err := set.ReadSlots([]slots.ID{id})
				must(t, err)
				return got
			}
			ctx, cancel := context.WithCancel(t.Context())
			var readers sync.WaitGroup
			defer readers.Wait()
			defer cancel()
			for range 2 {
				readers.Go(func() {
					for id := slots.ID(1); ctx.Err() == nil; id = id%n + 1 {
						if _, err := set.ReadSlots([]slots.ID{id}); err != nil {
							t.Error(err)
							return
						}
					}
				})
			}
			rng := seeded(t)
			data := vfs.Buffer(chunk.PartSize)
			last := make(map[slots.ID]byte)
			for i := range weight(150, 15) {
				id := slots.ID(1 + rng.IntN(n))
				last[id] = byte(i)
				copy(data, filled(part, byte(i)))
				var batch blockspace.Batch
				batch.Add([]slots.ID{id}, data)
				must(t, set.WriteSlots(&batch))
				past := vfs.Buffer(chunk.PartSize)
				must(t, set.ReadDirect(past, blockspace.First(id)))
				if !bytes.Equal(read(id), data) || !bytes.Equal(past, data) {
					t.Fatalf("write %d to slot %d does not read back", i, id)
				}
			}
			cancel()
			readers.Wait()
			file, err := dir.Open(files.SlotFile)
			must(t, err)
			defer file.Close()
			file.Uncache(0, n*chunk.PartSize)
			for id, b := range last {
				if !bytes.Equal(read(id), filled(part, b)) {
					t.Errorf("slot %d has the wrong content on disk", id)
				}
			}
		})
	}
}

// freeSynced returns how many bytes are free in the file system of dir when
// everything is on disk.
func freeSynced(t *testing.T, dir string) int64 {
	t.Helper()
	f, err := os.Open(dir)
	must(t, err)
	defer f.Close()
	must(t, unix.Syncfs(int(f.Fd())))
	space, err := vfs.Dir(dir).Space()
	must(t, err)
	return int64(space.Free.Bytes)
}

// mountImage creates a file system in a file, mounts it and returns a directory in it. If that
// is not possible, it skips the test, except in CI.
func mountImage(t *testing.T, mkfs []string) string {
	t.Helper()
	testneed.Root(t)
	testneed.Programs(t, mkfs[0])
	image := filepath.Join(quickDir(t), "image")
	must(t, os.WriteFile(image, nil, 0o600))
	must(t, os.Truncate(image, 512<<20))
	if out, err := exec.Command(mkfs[0], append(mkfs[1:], image)...).CombinedOutput(); err != nil {
		t.Fatalf("%s: %v: %s", mkfs[0], err, out)
	}
	dir := t.TempDir()
	if out, err := exec.Command("mount", "-o", "loop", image, dir).CombinedOutput(); err != nil {
		testneed.Missing(t, "a loop mount: "+string(out))
	}
	t.Cleanup(func() { unmount(t, dir) })
	return filepath.Join(dir, "store")
}

// unmount unmounts a file system once the kernel has released its files. The child of a parallel test keeps this
// process's files until it executes its program.
func unmount(t *testing.T, dir string) {
	t.Helper()
	var err error
	defer func() {
		if err != nil {
			t.Errorf("unmount %s: %v", dir, err)
			_ = unix.Unmount(dir, unix.MNT_DETACH) // so that the loop device does not outlive the test
		}
	}()
	polltest.Await(t, dir+" to be unused", func() bool {
		err = unix.Unmount(dir, 0)
		return !errors.Is(err, unix.EBUSY)
	})
}
