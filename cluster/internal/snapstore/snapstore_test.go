package snapstore

import (
	"bytes"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/raft"
	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/integration/mutants"
)

var members = raft.Configuration{Servers: []raft.Server{{ID: "a", Address: "a:1"}, {ID: "b", Address: "b:1", Suffrage: raft.Nonvoter}}}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// newStore returns a store that rejects the state "corrupt", and the library's store on the same files.
func newStore(t *testing.T) (*Store, raft.SnapshotStore) {
	dir := t.TempDir()
	s, err := Open(filepath.Join(dir, "snapshots"), func(state io.Reader) error {
		content, err := io.ReadAll(state)
		if string(content) == "corrupt" {
			return chunk.ErrDamaged
		}
		return err
	})
	must(t, err)
	library, err := raft.NewFileSnapshotStore(dir, retained, io.Discard)
	must(t, err)
	return s, library
}

func write(t *testing.T, s raft.SnapshotStore, index uint64, state string) raft.SnapshotSink {
	_, transport := raft.NewInmemTransport("")
	sink, err := s.Create(1, index, 2, members, 1, transport)
	must(t, err)
	_, err = io.WriteString(sink, state)
	must(t, err)
	return sink
}

func newest(s raft.SnapshotStore) (meta *raft.SnapshotMeta, state string, err error) {
	list, err := s.List()
	if err != nil {
		return nil, "", err
	}
	meta, r, err := s.Open(list[0].ID)
	if err != nil {
		return nil, "", err
	}
	defer r.Close()
	content, err := io.ReadAll(r)
	return meta, string(content), err
}

// has checks the newest state, and the number of directories.
func has(t *testing.T, s *Store, want string, count int) {
	t.Helper()
	entries, _ := os.ReadDir(s.dir)
	if _, got, err := newest(s); got != want || len(entries) != count {
		t.Errorf("the store has %q, %v, in %v; want %q in %d directories", got, err, entries, want, count)
	}
}

func TestOlderVersionSharesTheFiles(t *testing.T) {
	s, library := newStore(t)
	stores := []raft.SnapshotStore{s, library}
	for index := uint64(8); index <= 12; index++ {
		must(t, write(t, stores[index%2], index, "state").Close())
		meta, state, err := newest(stores[1-index%2])
		must(t, err)
		if state != "state" || meta.Index != index || !reflect.DeepEqual(meta.Configuration, members) {
			t.Errorf("snapshot %d reads as %+v with %q", index, meta, state)
		}
	}
	has(t, s, "state", retained)

	must(t, write(t, library, 13, "corrupt").Close())
	if _, _, err := newest(s); !errors.Is(err, chunk.ErrDamaged) {
		t.Errorf("a corrupt state with a valid checksum: %v", err)
	}
}

func TestBadSnapshotDisplacesNone(t *testing.T) {
	s, _ := newStore(t)
	must(t, write(t, s, 1, "good").Close())
	if err := write(t, s, 2, "corrupt").Close(); !errors.Is(err, ErrInvalid) {
		t.Errorf("a corrupt state: %v", err)
	}

	changed := write(t, s, 3, "written")
	must(t, os.WriteFile(changed.(*sink).state.Name(), []byte("changed"), 0o600))
	if err := changed.Close(); !errors.Is(err, chunk.ErrDamaged) || errors.Is(err, ErrInvalid) {
		t.Errorf("a state that the disk has changed: %v", err)
	}
	has(t, s, "good", 1)
}

// Each flipped bit has no effect, or is an error that names the file.
func TestFlippedBits(t *testing.T) {
	s, _ := newStore(t)
	must(t, write(t, s, 1, "older").Close())
	must(t, write(t, s, 2, "state").Close())
	want, _, err := newest(s)
	must(t, err)

	for _, file := range []string{stateFile, descriptionFile} {
		path := filepath.Join(s.dir, want.ID, file)
		namesFile := func(err error) bool {
			failed, ok := errors.AsType[*fs.PathError](err)
			return ok && failed.Path == path && errors.Is(err, chunk.ErrDamaged)
		}
		intact, err := os.ReadFile(path)
		must(t, err)

		for bit := range 8 * len(intact) {
			flipped := bytes.Clone(intact)
			flipped[bit/8] ^= 1 << (bit % 8)
			must(t, os.WriteFile(path, flipped, 0o600))
			got, state, err := newest(s)
			if same := state == "state" && reflect.DeepEqual(got, want); !same && !namesFile(err) {
				t.Fatalf("%s reads as %+v with %q, %v", flipped, got, state, err)
			}
		}

		must(t, os.Remove(path))
		if _, _, err := newest(s); !namesFile(err) {
			t.Errorf("without %s: %v", file, err)
		}
		must(t, os.WriteFile(path, intact, 0o600))
	}
}

// A corrupt snapshot is replaced at the same position, although the clock was set back.
func TestReplacement(t *testing.T) {
	s, _ := newStore(t)
	older, broken := write(t, s, 4, "older"), write(t, s, 5, "first")
	must(t, errors.Join(older.Close(), broken.Close()))
	must(t, os.Rename(filepath.Join(s.dir, older.ID(), descriptionFile), filepath.Join(s.dir, broken.ID(), descriptionFile)))
	if list, err := s.List(); !errors.Is(err, chunk.ErrDamaged) {
		t.Errorf("with another snapshot's description: %v, %v", list, err)
	}

	synctest.Test(t, func(t *testing.T) { must(t, write(t, s, 5, "second").Close()) }) // in the year 2000
	has(t, s, "second", retained)
}

func TestMutants(t *testing.T) {
	mutants.Hunt{}.Catch(t, []mutants.Mutant{
		{Name: "content is not verified", By: "TestBadSnapshotDisplacesNone", File: "sink.go", Old: "s.store.verifyContent(s.state, s.description)", New: "error(nil)"},
		{Name: "state is not read back", By: "TestBadSnapshotDisplacesNone", File: "sink.go", Old: "compare(s.state, s.description)", New: "error(nil)"},
		{Name: "older version is trusted", By: "TestOlderVersionSharesTheFiles", File: "snapstore.go", Old: "err = s.verifyContent(state, d)", New: ""},
		{Name: "description has no checksum", By: "TestFlippedBits", File: "description.go", Old: "d.Checksum = d.sum()", New: ""},
		{Name: "any description fits", By: "TestReplacement", File: "description.go", Old: `return d, damage(path, "it describes another snapshot")`, New: ""},
		{Name: "reader takes no lock", By: "TestDisplacedSnapshotShrinks", File: "remove.go", Old: "flock.TryShared(state)", New: "error(nil)"},
		{Name: "hard link shrinks too", By: "TestDisplacedSnapshotShrinks", File: "remove.go", Old: "Nlink > 1", New: "Nlink > 2"},
		{Name: "clock orders the snapshots", By: "TestReplacement", File: "sink.go", Old: "n.created = max(n.created, names[0].created+1)", New: ""},
	})
}

// The log's flushes wait behind all that the flush at the end of a snapshot has to write.
func TestSinkLeavesLittleForItsLastFlush(t *testing.T) {
	const size, mayBeDirty = 23 << 20, 4 << 20
	s, _ := newStore(t)
	written := write(t, s, 1, strings.Repeat("x", size)).(*sink)
	defer written.Cancel()

	dirty := dirtyBytes(t, written.state)
	if dirty == 0 {
		t.Skip("this file system does not report the bytes after the last whole piece as dirty")
	}
	if dirty > mayBeDirty {
		t.Errorf("%d of %d bytes are not on the disk, want at most %d", dirty, size, mayBeDirty)
	}
}

func dirtyBytes(t *testing.T, f *os.File) uint64 {
	var cache unix.Cachestat_t
	if err := unix.Cachestat(uint(f.Fd()), &unix.CachestatRange{}, &cache, 0); err != nil {
		t.Skipf("the kernel does not count the dirty pages of a file: %v", err)
	}
	return cache.Dirty * uint64(os.Getpagesize())
}

// A displaced snapshot shrinks before its deletion, unless it is still in use.
func TestDisplacedSnapshotShrinks(t *testing.T) {
	const size, afterShrinking = 33 << 20, 1 << 20
	for _, user := range []string{"no reader", "a slow follower", "a hard link", "a symbolic link"} {
		s, _ := newStore(t)
		oldest := write(t, s, 1, strings.Repeat("x", size))
		must(t, oldest.Close())
		path := filepath.Join(s.dir, oldest.ID(), stateFile)
		unlocked, err := os.Open(path)
		must(t, err)
		defer unlocked.Close()

		want := int64(size)
		switch user {
		case "no reader":
			want = afterShrinking
		case "a slow follower":
			_, transfer, err := s.Open(oldest.ID())
			must(t, err)
			defer transfer.Close()
		case "a hard link":
			must(t, os.Link(path, filepath.Join(t.TempDir(), "copy")))
		case "a symbolic link":
			moved := filepath.Join(t.TempDir(), "moved")
			must(t, os.Rename(filepath.Dir(path), moved))
			must(t, os.Symlink(moved, filepath.Dir(path)))
		}
		must(t, write(t, s, 2, "newer").Close())
		must(t, write(t, s, 3, "newest").Close())

		has(t, s, "newest", retained)
		if got, err := io.Copy(io.Discard, unlocked); got != want || err != nil {
			t.Errorf("in use by %s: the file has %d bytes, %v, want %d", user, got, err, want)
		}
	}
}
