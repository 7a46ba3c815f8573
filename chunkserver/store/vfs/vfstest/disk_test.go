package vfstest

//lint:file-ignore SA1019 Deprecated methods must keep working.

import (
	"bytes"
	"errors"
	"io/fs"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
)

// The real and the simulated file system both satisfy the contract of vfs.FS.
func TestFileSystems(t *testing.T) {
	for name, make := range map[string]func() vfs.FS{
		"OSFS": func() vfs.FS { return vfs.Dir(t.TempDir()) },
		"disk": func() vfs.FS { return NewDisk() },
	} {
		t.Run(name, func(t *testing.T) {
			t.Run("names", func(t *testing.T) { testNames(t, make()) })
			t.Run("links", func(t *testing.T) { testLinks(t, make()) })
			t.Run("content", func(t *testing.T) { testContent(t, make()) })
			t.Run("holes", func(t *testing.T) { testHoles(t, make()) })
			t.Run("past the cache", func(t *testing.T) { testPassCache(t, make()) })
			t.Run("log", func(t *testing.T) { testLog(t, make()) })
			t.Run("lock", func(t *testing.T) { testLock(t, make()) })
		})
	}
}

func mustCreate(t *testing.T, f vfs.FS, name string) vfs.File {
	t.Helper()
	file, err := f.Create(name)
	must(t, err)
	t.Cleanup(func() { file.Close() })
	return file
}

func mustReadFile(t *testing.T, file vfs.File, off int64, n int) []byte {
	t.Helper()
	p := bytes.Repeat([]byte{0xee}, n)
	must(t, file.ReadAt(p, off))
	return p
}

func testNames(t *testing.T, f vfs.FS) {
	if _, err := f.Open("a"); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("open of nothing: %v", err)
	}
	if _, err := f.Create("d/a"); err == nil {
		t.Error("created a file in a directory that does not exist")
	}
	if names, err := f.List("d"); err != nil || len(names) != 0 {
		t.Errorf("list of nothing: %v, %v", names, err)
	}
	must(t, f.Mkdir("d"))
	must(t, f.Mkdir("d"))
	must(t, mustCreate(t, f, "d/a").WriteAt([]byte("a"), 0))
	must(t, mustCreate(t, f, "d/b").WriteAt([]byte("b"), 0))
	must(t, f.Rename("d/b", "d/a"))
	must(t, f.SyncDir("d"))
	names, err := f.List("d")
	if diff := cmp.Diff([]string{"a"}, names); diff != "" || err != nil {
		t.Errorf("after the rename: %s %v", diff, err)
	}
	file, err := f.Open("d/a")
	must(t, err)
	defer file.Close()
	if got := mustReadFile(t, file, 0, 1); got[0] != 'b' {
		t.Errorf("the rename left %q", got)
	}
	if f.Remove("d") == nil {
		t.Error("removed a directory that is not empty")
	}
	must(t, f.Remove("d/a"))
	if err := f.Remove("d/a"); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("removed twice: %v", err)
	}
	must(t, f.Remove("d"))
	if names, _ := f.List("."); len(names) != 0 {
		t.Errorf("left over: %v", names)
	}
}

// A file with several names is there until the last one has gone.
func testLinks(t *testing.T, f vfs.FS) {
	must(t, f.Mkdir("d"))
	file := mustCreate(t, f, "d/a")
	must(t, file.WriteAt(filled(1, 1), 0))
	must(t, f.Link("d/a", "b"))
	must(t, file.WriteAt(filled(1, 2), 5*chunk.BlockSize))
	mustCreate(t, f, "other")
	must(t, f.Link("d/a", "other")) // is left as it is
	for name, want := range map[string]bool{"b": true, "other": false} {
		if same, err := f.Same("d/a", name); same != want || err != nil {
			t.Errorf("%s is the same file: %t, %v", name, same, err)
		}
	}
	if err := f.Link("nothing", "c"); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("link to nothing: %v", err)
	}
	if n, err := f.Links("b"); n != 2 || err != nil {
		t.Errorf("%d names, %v", n, err)
	}
	must(t, f.Rename("other", "d/a"))
	if n, err := f.Links("b"); n != 1 || err != nil {
		t.Errorf("%d names after one was replaced, %v", n, err)
	}
	if _, err := f.Links("other"); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("names of nothing: %v", err)
	}
	again, err := f.Open("b")
	must(t, err)
	defer again.Close()
	if !bytes.Equal(mustReadFile(t, again, 5*chunk.BlockSize, chunk.BlockSize), filled(1, 2)) {
		t.Error("the other name has the wrong content")
	}
}

func testPassCache(t *testing.T, f vfs.FS) {
	file := mustCreate(t, f, "a")
	must(t, file.WriteAt(filled(3, 1), 0))
	past, err := f.Open("a")
	must(t, err)
	defer past.Close()
	past.PassCache()
	block := vfs.Buffer(chunk.BlockSize)
	copy(block, filled(1, 2))
	must(t, past.WriteThrough(block, chunk.BlockSize))
	if got := mustReadFile(t, file, 0, 3*chunk.BlockSize); !bytes.Equal(got, slices.Concat(filled(1, 1), filled(1, 2), filled(1, 1))) {
		t.Error("read returned the wrong data")
	}
	if vfs.IsWhole(block[:1]) || vfs.IsWhole(vfs.Buffer(2 * chunk.BlockSize)[1:][:chunk.BlockSize]) || !vfs.IsWhole(block) {
		t.Error("IsWhole misjudges alignment")
	}
}

func testLog(t *testing.T, f vfs.FS) {
	if _, err := f.OpenLog("a"); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("open of nothing: %v", err)
	}
	file := mustCreate(t, f, "a")
	must(t, file.WriteAt(make([]byte, 3*chunk.BlockSize), 0))
	log, err := f.OpenLog("a")
	must(t, err)
	block := vfs.Buffer(chunk.BlockSize)
	for i := range int64(3) {
		for j := range block {
			block[j] = byte(i + 1)
		}
		must(t, log.Begin(i*chunk.BlockSize, block))
		ended, err := log.Await()
		must(t, err)
		if !ended {
			t.Error("nothing has ended")
		}
	}
	if got := mustReadFile(t, file, 0, 3*chunk.BlockSize); got[0] != 1 || got[chunk.BlockSize] != 2 || got[3*chunk.BlockSize-1] != 3 {
		t.Error("data written to the log is missing")
	}
	must(t, log.Close())
}

// Holes are found, so that copies can have them, too.
func testHoles(t *testing.T, f vfs.FS) {
	file := mustCreate(t, f, "a")
	want := map[int64]bool{3: true, 4: true, 200: true}
	for block := range want {
		must(t, file.WriteAt(filled(1, 1), block*chunk.BlockSize))
	}
	got := make(map[int64]bool)
	for off := int64(0); ; {
		start, end, err := file.Data(off)
		must(t, err)
		if start == end {
			break
		}
		for off = start; off < end; off += chunk.BlockSize {
			got[off/chunk.BlockSize] = true
		}
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
}

func testContent(t *testing.T, f vfs.FS) {
	file := mustCreate(t, f, "a")
	must(t, file.WriteAt(bytes.Join([][]byte{filled(1, 1), filled(2, 2), filled(1, 3)}, nil), chunk.BlockSize))
	must(t, file.Sync())
	if size, err := file.Size(); err != nil || size != 5*chunk.BlockSize {
		t.Errorf("size %d, %v", size, err)
	}
	want := bytes.Join([][]byte{filled(1, 0), filled(1, 1), filled(2, 2), filled(1, 3), filled(2, 0)}, nil)
	if !bytes.Equal(mustReadFile(t, file, 0, 7*chunk.BlockSize), want) {
		t.Error("read differs from what was written")
	}
	must(t, file.Punch(2*chunk.BlockSize, chunk.BlockSize))
	copy(want[2*chunk.BlockSize:], filled(1, 0))
	file.Uncache(0, 5*chunk.BlockSize)
	if !bytes.Equal(mustReadFile(t, file, 0, 7*chunk.BlockSize), want) {
		t.Error("read after the punch differs")
	}
	if got := mustReadFile(t, file, 100*chunk.BlockSize, 10); !bytes.Equal(got, make([]byte, 10)) {
		t.Error("bytes past the end of the file are not zeros")
	}
	again := mustCreate(t, f, "a")
	if size, err := again.Size(); err != nil || size != 0 {
		t.Errorf("created again: size %d, %v", size, err)
	}
}

func testLock(t *testing.T, f vfs.FS) {
	unlock, err := f.Lock("lock")
	must(t, err)
	if _, err := f.Lock("lock"); err == nil {
		t.Error("locked twice")
	}
	must(t, unlock())
	unlock, err = f.Lock("lock")
	must(t, err)
	must(t, unlock())
	if space, err := f.Space(); err != nil || space.Free.Bytes == 0 || space.Free.Files == 0 {
		t.Errorf("%+v, %v", space, err)
	}
}

// A power failure may lose unsynced data, and keeps synced data.
func TestDiskLosesWhatWasNotSynced(t *testing.T) {
	outcomes := make(map[string]bool)
	for seed := range testseed.Range(t, 200) {
		d := NewDisk()
		file := mustCreate(t, d, "a")
		must(t, file.WriteAt(filled(1, 1), 0))
		must(t, file.Sync())
		must(t, d.SyncDir("."))
		must(t, file.WriteAt(filled(1, 2), 0))
		mustCreate(t, d, "b")
		d.Lose(rand.New(rand.NewPCG(seed, 0)))
		file, err := d.Open("a")
		must(t, err)
		switch p := mustReadFile(t, file, 0, chunk.BlockSize); {
		case bytes.Equal(p, filled(1, 1)):
			outcomes["old"] = true
		case bytes.Equal(p, filled(1, 2)):
			outcomes["new"] = true
		default:
			outcomes["torn"] = true
		}
		if _, err := d.Open("b"); err == nil {
			outcomes["name kept"] = true
		} else {
			outcomes["name lost"] = true
		}
	}
	if len(outcomes) != 5 {
		t.Errorf("of old, new, torn, name kept and name lost, only %v were seen", outcomes)
	}
}

// After a failed fsync the data is still readable, but no later fsync makes it durable. A durable
// write does not sync the rest of its file.
func TestDiskDropsDirtyPages(t *testing.T) {
	d := NewDisk()
	file := mustCreate(t, d, "a")
	must(t, d.SyncDir("."))
	must(t, file.WriteAt(filled(1, 1), 0))
	must(t, file.WriteThrough(filled(1, 2), chunk.BlockSize))
	d.Aim(IOError, "sync a", 1)
	if err := file.Sync(); !errors.Is(err, ErrFault) || d.Struck() != "sync a" {
		t.Errorf("Sync = %v, at %q", err, d.Struck())
	}
	must(t, file.Sync())
	before := mustReadFile(t, file, 0, 2*chunk.BlockSize)
	d.Lose(testseed.Rand(t, 0))
	if after := mustReadFile(t, file, 0, 2*chunk.BlockSize); before[0] != 1 || after[0] != 0 || after[chunk.BlockSize] != 2 {
		t.Errorf("%d before the power failure; %d and %d after it", before[0], after[0], after[chunk.BlockSize])
	}
}

// The database cannot be written between a power failure and the restart.
func TestDatabaseStopsWithThePower(t *testing.T) {
	d := NewDisk()
	for range 2 {
		file, err := d.Database("db")
		must(t, err)
		_, err = file.WriteAt([]byte{1}, 0)
		must(t, err)
		d.CutAfter(1)
		_ = d.SyncDir(".")
		if _, err := file.WriteAt([]byte{2}, 0); err == nil {
			t.Error("a write succeeded without power")
		}
		d.Kill(file)
	}
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func filled(n int, b byte) []byte { return bytes.Repeat([]byte{b}, n*chunk.BlockSize) }
