package store

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/files"
	"github.com/localsnap/localsnap/chunkserver/store/internal/layout"
	"github.com/localsnap/localsnap/chunkserver/store/journal"
	"github.com/localsnap/localsnap/chunkserver/store/vfs/vfstest"
)

// A mirror holds the content of each volume's first chunk, as a healthy replica would.
type mirror map[chunk.VolumeID][]byte

// write writes and commits n blocks at the start of a volume.
func (m mirror) write(t *testing.T, c *client, volume chunk.VolumeID, n int) {
	t.Helper()
	m[volume] = stamped(uint64(volume), n)
	c.must(t, writeOp(chunk.Ref{Volume: volume}, 1, 0, m[volume]))
	c.Committed(0, c.lsn)
}

// heal reads every block once and repairs the corrupt ones. It returns their number.
func (m mirror) heal(t *testing.T, c *client) (repaired int) {
	t.Helper()
	got := make([]byte, chunk.BlockSize)
	for volume, want := range m {
		for block := range len(want) / chunk.BlockSize {
			err := c.ReadAt(head(volume), chunk.Ref{Volume: volume}, got, uint32(block*chunk.BlockSize))
			var damage *DamageError
			if errors.As(err, &damage) {
				must(t, c.Repair(damage.Ref, damage.Seq, block, blockOf(want, block)))
				repaired++
			} else if err != nil || !bytes.Equal(got, blockOf(want, block)) {
				t.Fatalf("block %d of volume %d: wrong content or error %v", block, volume, err)
			}
		}
	}
	return repaired
}

// verify checks that no block needs a repair.
func (m mirror) verify(t *testing.T, c *client) {
	t.Helper()
	if n := m.heal(t, c); n > 0 {
		t.Errorf("%d blocks are corrupt after all were repaired", n)
	}
	must(t, c.Check(t.Context(), func(f Finding) { t.Error(f) }))
}

// openDir opens a store on the real file system.
func openDir(dir string) (*client, error) {
	opts := small
	opts.SegmentBytes = 1<<20 + 64<<10
	opts.ReserveBytes = 1 // no reserve files
	s, err := Open(dir, opts)
	if err != nil {
		return nil, err
	}
	return &client{Store: s, lsn: lastOf(s, 0).Last}, nil
}

// populatedDir returns a closed store that has data from large and from small writes.
func populatedDir(t *testing.T) (string, mirror) {
	t.Helper()
	dir, m := quickDir(t), make(mirror)
	c, err := openDir(dir)
	must(t, err)
	m.write(t, c, 1, 3*part)
	m.write(t, c, 2, 10)
	must(t, c.Close())
	return dir, m
}

// If a file is truncated or removed, the store either refuses to open and names the file, or
// accepts new writes and is intact after one round of repairs.
func TestTruncatedOrMissingFile(t *testing.T) {
	t.Parallel()
	shorten := func(size func(int64) int64) func(string) error {
		return func(name string) error {
			info, err := os.Stat(name)
			if err != nil || info.IsDir() {
				return errors.Join(err, os.RemoveAll(name))
			}
			return os.Truncate(name, size(info.Size()))
		}
	}
	faults := map[string]func(string) error{
		"removed":           os.RemoveAll,
		"emptied":           shorten(func(int64) int64 { return 0 }),
		"halved":            shorten(func(n int64) int64 { return n / 2 }),
		"100 bytes missing": shorten(func(n int64) int64 { return max(0, n-100) }),
	}
	for _, test := range []struct {
		file    string
		refused func(fault string) bool
	}{
		{files.SlotFile, func(fault string) bool { return fault == "removed" }},
		{journal.SegmentName(1), func(string) bool { return true }},
		{layout.FormatFile, func(string) bool { return true }},
	} {
		for fault, apply := range faults {
			t.Run(test.file+" "+fault, func(t *testing.T) {
				dir, m := populatedDir(t)
				must(t, apply(filepath.Join(dir, test.file)))
				c, err := openDir(dir)
				if err == nil {
					defer c.Close()
				}
				if test.refused(fault) {
					if !errors.Is(err, ErrDamaged) || !strings.Contains(err.Error(), test.file) {
						t.Errorf("Open = %v; want ErrDamaged naming the file", err)
					}
					return
				}
				must(t, err)
				m.write(t, c, 3, 4*part)
				if n := m.heal(t, c); n == 0 {
					t.Error("no block was reported corrupt")
				}
				m.verify(t, c)
				must(t, miscounted(c.Store))
			})
		}
	}
}

// A truncated slot file starts a scrub without waiting for a client to read a lost block.
func TestTruncatedSlotFileIsSuspect(t *testing.T) {
	for _, truncated := range []bool{false, true} {
		dir, _ := populatedDir(t)
		if truncated {
			must(t, os.Truncate(filepath.Join(dir, files.SlotFile), 2*chunk.PartSize))
		}
		c, err := openDir(dir)
		must(t, err)
		if got := c.Scrub().Suspect; got != truncated {
			t.Errorf("truncated = %t, but Suspect = %t", truncated, got)
		}
		must(t, c.Close())
	}
}

// A segment file that was truncated while it waited for reuse must not become a segment of the
// wrong length, which the next Open would reject.
func TestTruncatedSpareSegment(t *testing.T) {
	dir, m := quickDir(t), make(mirror)
	c, err := openDir(dir)
	must(t, err)
	fill := func(segments uint64) {
		for end := c.journal.Last() + segments; c.journal.Last() < end; {
			m.write(t, c, 1, part-1)
		}
	}
	fill(2)
	// Once the next segment exists, nothing touches the spares until the journal moves on.
	awaitSegment(t, c.Store, dir)
	must(t, c.Checkpoint(t.Context()))
	spares, err := filepath.Glob(filepath.Join(dir, journal.Dir, "*.free"))
	if len(spares) == 0 {
		t.Fatalf("the checkpoint left no spare segment (error %v)", err)
	}
	for _, name := range spares {
		must(t, os.Truncate(name, 2*chunk.BlockSize))
	}
	fill(3)
	must(t, c.Close())
	c, err = openDir(dir)
	must(t, err)
	defer c.Close()
	m.verify(t, c)
}

// A corrupt block that a flattened clone shares with its parent is repaired for each.
func TestRepairOfSharedSlot(t *testing.T) {
	d, m := vfstest.NewDisk(), make(mirror)
	c := openWithSlots(t, d)
	m.write(t, c, 1, part)
	clone := chunk.NewView(2, chunk.NewLineage().Freeze(1), snapshotOf1)
	c.must(t, chunk.Op{Kind: chunk.OpFlatten, Ref: chunk.Ref{Volume: 2}, Len: chunk.MaxOp, Views: []*chunk.View{clone}})
	m[2] = m[1]
	d.Corrupt(files.SlotFile, 5*chunk.BlockSize)
	if n := m.heal(t, c); n != 2 {
		t.Errorf("%d blocks were repaired, want 2", n)
	}
	m.verify(t, c)
}
