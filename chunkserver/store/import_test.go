package store_test

import (
	"bytes"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store"
	"github.com/localsnap/localsnap/chunkserver/store/files"
	"github.com/localsnap/localsnap/chunkserver/store/journal"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
	"github.com/localsnap/localsnap/chunkserver/store/vfs/vfstest"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

var must = store.Must

// agedFormats has the format of each aged directory in testdata. The last two are conversions that
// version 0.3.0 has left half done.
var agedFormats = map[string]int{
	"27a315d-format5": 5, "27a315d": 6, "bdad5f0": 7, "bdad5f0-import": 6, "bdad5f0-move": 7,
}

// extractAged returns a copy of an aged directory.
func extractAged(t *testing.T, name string) string {
	t.Helper()
	dir := store.QuickDir(t)
	if out, err := exec.Command("tar", "-xzf", "testdata/aged-"+name+".tar.gz", "-C", dir).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	return dir
}

// loadDisk copies a directory to a simulated disk, with its holes and hard links.
func loadDisk(t *testing.T, dir string) *vfstest.Disk {
	t.Helper()
	d := vfstest.NewDisk()
	t.Cleanup(d.Discard)
	loaded := make(map[string]fs.FileInfo)
	load := func(name string, info fs.FileInfo) error {
		for other, known := range loaded {
			if os.SameFile(known, info) {
				return d.Link(other, name)
			}
		}
		loaded[name] = info
		content, err := os.ReadFile(filepath.Join(dir, name))
		must(t, err)
		return loadFile(d, name, content)
	}
	must(t, fs.WalkDir(os.DirFS(dir), ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil || name == "." {
			return err
		}
		info, err := entry.Info()
		must(t, err)
		if entry.IsDir() {
			must(t, d.Mkdir(name))
		} else {
			must(t, load(name, info))
		}
		return d.SyncDir(filepath.Dir(name))
	}))
	return d
}

func loadFile(d *vfstest.Disk, name string, content []byte) error {
	if strings.HasSuffix(name, ".db") {
		file, err := d.Database(name)
		if err != nil {
			return err
		}
		_, err = file.Write(content)
		return errors.Join(err, file.Close())
	}
	file, err := d.Create(name)
	if err != nil {
		return err
	}
	zeros := make([]byte, chunk.BlockSize)
	for off := 0; off < len(content); off += chunk.BlockSize {
		block := content[off:min(off+chunk.BlockSize, len(content))]
		if off+len(block) == len(content) || strings.HasPrefix(name, journal.Dir) || !bytes.Equal(block, zeros) {
			err = errors.Join(err, file.WriteAt(block, int64(off)))
		}
	}
	return errors.Join(err, file.Sync(), file.Close())
}

var aged = newAgedHistory()

// expectAgedContent compares the views of a store with those of the aged history.
func expectAgedContent(t *testing.T, s *store.Store) {
	t.Helper()
	got := make([]byte, chunk.MaxOp+chunk.BlockSize)
	for _, v := range aged.views {
		chunks, size := uint32(agedChunks), agedBlocks*chunk.BlockSize
		if v.Volume() == bulkVolume {
			chunks, size = bulkChunks, len(got)
		}
		for index := range chunks {
			must(t, s.ReadAt(v.View, chunk.Ref{Volume: v.Volume(), Index: index}, got[:size], 0))
			for block := range size / chunk.BlockSize {
				if stamp := v.stamps[position{index, block}]; !bytes.Equal(got[block*chunk.BlockSize:][:chunk.BlockSize], stampedBlock(stamp)) {
					t.Fatalf("block %d of chunk %d of volume %d, %v, does not have stamp %d", block, index, v.Volume(), v.Lineage(), stamp)
				}
			}
		}
	}
}

// expectAgedHistory checks that a store can still resend the uncommitted entries of the aged history.
func expectAgedHistory(t *testing.T, s *store.Store) {
	t.Helper()
	last, commit := aged.ends()
	states := s.Copysets()
	if len(states) != 1 || states[0].Last != last || states[0].Commit != commit || len(states[0].Tail) != int(last-commit) {
		t.Fatalf("%d copysets; want one from %d to %d", len(states), commit, last)
	}
	ops := slices.DeleteFunc(slices.Clone(aged.steps), func(s step) bool { return s.op == nil })
	for _, e := range states[0].Tail {
		if want := ops[e.LSN-1].op; e.Op.Kind != want.Kind || !bytes.Equal(e.Op.Data, want.Data) {
			t.Errorf("entry %d differs", e.LSN)
		}
	}
	if token := states[0].Tokens[1]; token.Seq != 13 {
		t.Errorf("volume 1 has token %v", token)
	}
}

// expectConverted completes the conversion, and checks that the store is sound and has no old file.
func expectConverted(t *testing.T, s *store.Store, dir vfs.FS) {
	t.Helper()
	must(t, s.Convert(t.Context()))
	expectAgedContent(t, s)
	must(t, s.Check(t.Context(), func(f store.Finding) { t.Error(f) }))
	must(t, store.Miscounted(s))
	names, err := dir.List(".")
	must(t, err)
	if slices.Contains(names, files.Dir) || slices.Contains(names, "meta.db") || s.Conversion() != (store.Conversion{Done: 1}) {
		t.Errorf("progress %+v, files %v", s.Conversion(), names)
	}
}

func openAged(t *testing.T, dir vfs.FS) *store.Store {
	t.Helper()
	s, err := store.Open("", agedOptions(dir))
	must(t, err)
	t.Cleanup(func() { s.Close() })
	return s
}

// sharedBlocks returns the number of blocks that sharing saves.
func sharedBlocks(t *testing.T, s *store.Store) int64 {
	t.Helper()
	last, _ := aged.ends()
	s.Committed(agedCopyset, last)
	must(t, s.Checkpoint(t.Context()))
	return store.SharedBlocks(s)
}

// Each aged directory opens with its content, its history and the sharing of its clones.
func TestAgedDirectories(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	native := openAged(t, vfs.Dir(extractAged(t, "bdad5f0")))
	for name := range agedFormats {
		t.Run(name, func(t *testing.T) {
			dir := vfs.Dir(extractAged(t, name))
			s := openAged(t, dir)
			expectAgedContent(t, s)
			expectAgedHistory(t, s)
			expectConverted(t, s, dir)
			must(t, s.Close())
			s = openAged(t, dir)
			expectAgedContent(t, s)
			expectAgedHistory(t, s)
			if shared := sharedBlocks(t, s); shared < 400 {
				t.Errorf("clones share %d blocks", shared)
			}
			for _, v := range aged.views {
				ref := chunk.Ref{Volume: v.Volume(), Index: 1}
				ours, err1 := s.Digest(ref)
				theirs, err2 := native.Digest(ref)
				if diff := cmp.Diff(theirs, ours); diff != "" || err1 != nil || err2 != nil {
					t.Errorf("chunk %v differs from a replica that always had format 7: %v, %v\n%s", ref, err1, err2, diff)
				}
			}
		})
	}
}

var importStride = flag.Int("stride", 29, "TestInterruptedConversion interrupts every Nth disk operation; at least 41 with -short")

// A crash or an I/O error strikes at each disk operation of a conversion, and again in the next
// attempt. A third attempt completes it.
func TestInterruptedConversion(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	stride := store.Weight(*importStride, max(*importStride, 41))
	for _, name := range []string{"27a315d-format5", "27a315d", "bdad5f0-import", "bdad5f0-move"} {
		t.Run(name, func(t *testing.T) {
			dir := extractAged(t, name)
			for n, interrupted := 1, true; interrupted && !t.Failed(); n += stride {
				t.Run(fmt.Sprint(n), func(t *testing.T) {
					d, rng := loadDisk(t, dir), rand.New(rand.NewPCG(uint64(n), 0))
					interrupted = interruptConversion(t, d, rng, n)
					interruptConversion(t, d, rng, 1+rng.IntN(n))
					s := openAged(t, d)
					expectAgedContent(t, s)
					expectAgedHistory(t, s)
					expectConverted(t, s, d)
				})
			}
		})
	}
}

// interruptConversion runs a conversion with a fault at its nth disk operation, and reports whether it
// has that many.
func interruptConversion(t *testing.T, d *vfstest.Disk, rng *rand.Rand, n int) bool {
	fault := vfstest.PowerLoss
	if rng.IntN(4) == 0 {
		fault = vfstest.IOError
	}
	d.Aim(fault, "", n)
	s, err := store.Open("", agedOptions(d))
	if err == nil {
		err = s.Convert(t.Context())
		if d.Struck() == "" {
			d.CutAfter(1)
		}
		s.Close()
	}
	if err != nil && d.Struck() == "" {
		t.Fatal(err)
	}
	d.Crash(rng)
	return err != nil
}

// Open refuses a directory that it cannot convert to the end, and leaves it to the old version.
func TestRefusedConversionChangesNothing(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	var short *store.SpaceError
	for name, test := range map[string]struct {
		free     uint64
		damage   func(dir string)
		expected func(error) bool
	}{
		"full disk": {1 << 20, func(string) {}, func(err error) bool {
			return errors.Is(err, store.ErrNoSpace) && errors.As(err, &short) && short.Need > short.Free && strings.Contains(err.Error(), "MiB")
		}},
		"corrupt journal": {1 << 30, func(dir string) {
			segments, _ := filepath.Glob(filepath.Join(dir, journal.Dir, "*.seg"))
			must(t, os.Truncate(segments[0], 1<<20-chunk.BlockSize))
		}, func(err error) bool { return errors.Is(err, store.ErrDamaged) }},
		"no database": {1 << 30, func(dir string) { must(t, os.Remove(filepath.Join(dir, "meta.db"))) },
			func(err error) bool { return errors.Is(err, store.ErrDamaged) }},
	} {
		t.Run(name, func(t *testing.T) {
			dir := extractAged(t, "27a315d")
			test.damage(dir)
			before := store.Fingerprints(t, dir)
			_, err := store.Open(dir, agedOptions(limitedFS{vfs.Dir(dir), test.free}))
			if !test.expected(err) {
				t.Errorf("Open = %v", err)
			}
			if diff := cmp.Diff(before, store.Fingerprints(t, dir)); diff != "" {
				t.Error(diff)
			}
		})
	}
}

// limitedFS reports little free space.
type limitedFS struct {
	vfs.FS
	free uint64
}

func (fs limitedFS) Space() (vfs.Space, error) {
	space, err := fs.FS.Space()
	space.Free.Bytes = fs.free
	return space, err
}

// The space that a refusal asks for suffices, although it is less than the layer files take.
func TestConversionNeedsLittleSpace(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	for _, name := range []string{"27a315d-format5", "27a315d"} {
		d := loadDisk(t, extractAged(t, name))
		d.Leave(0)
		var short *store.SpaceError
		if _, err := store.Open("", agedOptions(d)); !errors.As(err, &short) {
			t.Fatalf("Open on a full disk = %v", err)
		}
		if short.Need >= bulkChunks*chunk.MaxOp {
			t.Errorf("%s needs %d bytes", name, short.Need)
		}

		d.Leave(int64(short.Need) + chunk.BlockSize)
		s := openAged(t, d)
		expectAgedContent(t, s)
		expectConverted(t, s, d)
	}
}

var bulkRef = chunk.Ref{Volume: bulkVolume}

// flattenBulk flattens the first chunk of a clone of the bulk volume, and returns the clone's head.
func flattenBulk(t *testing.T, s *store.Store) (*chunk.View, error) {
	const clone = bulkVolume + 1
	parent := chunk.NewView(bulkVolume, chunk.NewLineage().Freeze(1), nil)
	last, commit := aged.ends()
	op := chunk.Op{
		Kind: chunk.OpFlatten, Ref: chunk.Ref{Volume: clone}, Len: chunk.MaxOp,
		Views: []*chunk.View{chunk.NewView(clone, chunk.NewLineage().Freeze(1), parent)},
	}
	done := make(chan error, 1)
	must(t, s.Append(t.Context(), []chunk.Entry{{Copyset: agedCopyset, Epoch: 1, LSN: last + 1, Commit: commit, Op: op}}, func(err error) { done <- err }))
	return chunk.NewView(clone, chunk.NewLineage(), nil), <-done
}

// expectBulk checks the first blocks of the bulk volume, or of a clone of it.
func expectBulk(t *testing.T, s *store.Store, view *chunk.View) {
	t.Helper()
	got := make([]byte, 2*chunk.BlockSize)
	must(t, s.ReadAt(view, chunk.Ref{Volume: view.Volume()}, got, chunk.BlockSize))
	if !bytes.Equal(got, append(stampedBlock(1), stampedBlock(2)...)) {
		t.Errorf("volume %d has the wrong content", view.Volume())
	}
}

// A layer file with a bad sector stays until the block is repaired. Meanwhile the store serves.
func TestConversionKeepsUnreadableFile(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	d := loadDisk(t, extractAged(t, "27a315d"))
	d.Spoil(files.Name(chunk.LayerID{Ref: bulkRef, Seq: 1}), 5)
	s := openAged(t, d)
	if err := s.Convert(t.Context()); !errors.Is(err, store.ErrDamaged) || s.Scrub().Left == 0 || !s.Conversion().Active {
		t.Fatalf("Convert = %v, scrub %+v", err, s.Scrub())
	}
	expectBulk(t, s, chunk.NewView(bulkVolume, chunk.NewLineage(), nil))
	must(t, s.Repair(bulkRef, 1, 5, stampedBlock(5)))
	expectConverted(t, s, d)
}

// A flatten that cannot open a layer file does not record its blocks as missing. It stops the store,
// and is replayed.
func TestFlattenOfInaccessibleLayerFile(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	d := loadDisk(t, extractAged(t, "27a315d"))
	d.Fail("open " + files.Name(chunk.LayerID{Ref: bulkRef, Seq: 1}))
	s := openAged(t, d)
	if s.Convert(t.Context()) == nil {
		t.Fatal("the conversion has ended without a layer file")
	}
	clone, err := flattenBulk(t, s)
	if !errors.Is(err, store.ErrStopped) {
		t.Fatalf("flatten = %v", err)
	}
	d.Kill(s)
	d.Heal()
	s = openAged(t, d)
	expectBulk(t, s, clone)
	expectConverted(t, s, d)
}

// Inspect and Verify read a directory of any format, and leave it unchanged.
func TestInspectAgedDirectories(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	last, _ := aged.ends()
	verify := func(t *testing.T, dir string) (*store.Inspection, []store.Finding) {
		before := store.Fingerprints(t, dir)
		i, err := store.Inspect(dir)
		must(t, err)
		var findings []store.Finding
		must(t, i.Verify(t.Context(), func(f store.Finding) { findings = append(findings, f) }, func(uint64) {}))
		must(t, i.Close())
		if diff := cmp.Diff(before, store.Fingerprints(t, dir)); diff != "" {
			t.Error(diff)
		}
		return i, findings
	}
	for name, format := range agedFormats {
		t.Run(name, func(t *testing.T) {
			dir := extractAged(t, name)
			i, findings := verify(t, dir)
			if i.Version != format || i.Copysets[0].Last != last || len(findings) > 0 {
				t.Errorf("format %d, last entry %d, findings %v", i.Version, i.Copysets[0].Last, findings)
			}
			if format == store.Newest {
				return
			}
			must(t, os.Truncate(filepath.Join(dir, files.Name(chunk.LayerID{Ref: bulkRef, Seq: 1})), chunk.MaxOp))
			if _, findings := verify(t, dir); len(findings) != 1 || findings[0].Ref != bulkRef {
				t.Errorf("findings in a truncated layer file: %v", findings)
			}
		})
	}
}
