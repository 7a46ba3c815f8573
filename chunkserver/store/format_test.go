package store

import (
	"bytes"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/files"
	"github.com/localsnap/localsnap/chunkserver/store/internal/layout"
	"github.com/localsnap/localsnap/chunkserver/store/journal"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
	"github.com/localsnap/localsnap/chunkserver/store/vfs/vfstest"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
)

// Facts of the released formats, for the tests that examine or corrupt files.
const (
	formatLen      = 64
	deviceFormat   = 8
	ownerFile      = "owner"
	ownerLen       = 36
	maxJournalPath = 1024
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

func TestForeignDirectoryIsRefused(t *testing.T) {
	dir := quickDir(t)
	must(t, os.WriteFile(filepath.Join(dir, "holiday.jpg"), nil, 0o600))
	_, err := Open(dir, small)
	if err == nil || !strings.Contains(err.Error(), "holiday.jpg") {
		t.Fatalf("error %v", err)
	}
	must(t, os.Remove(filepath.Join(dir, "holiday.jpg")))
	mustOpen(t, dir, small)
}

func TestFormatFile(t *testing.T) {
	t.Parallel()
	reseal := func(b []byte) {
		binary.LittleEndian.PutUint32(b[12:], crc32.Checksum(b[16:], castagnoli))
	}
	for _, test := range []struct {
		name, want string
		damaged    bool
		change     func(b []byte)
	}{
		{"magic", "wrong magic number", false, func(b []byte) { b[0] = 'X' }},
		{"newer", "version 9, this program supports up to 8", false, func(b []byte) { b[8] = 9 }},
		{"without the place of its journal", "damaged", true, func(b []byte) { b[8] = 8 }},
		{"older", "version 1, this program supports up to 8", false, func(b []byte) { b[8] = 1 }},
		{"two flipped bits", "damaged", true, func(b []byte) { b[20] ^= 3 }},
		{"another store's journal", "another store", true, func(b []byte) { b[20] ^= 1; reseal(b) }},
	} {
		t.Run(test.name, func(t *testing.T) {
			dir := quickDir(t)
			must(t, mustOpen(t, dir, small).Close())
			name := filepath.Join(dir, layout.FormatFile)
			b, err := os.ReadFile(name)
			must(t, err)
			test.change(b)
			must(t, os.WriteFile(name, b, 0o600))
			_, err = Open(dir, small)
			if err == nil || !strings.Contains(err.Error(), test.want) || errors.Is(err, ErrDamaged) != test.damaged {
				t.Errorf("error %v, want %q", err, test.want)
			}
		})
	}
}

// Open rejects foreign and corrupt files, with the file's name and the reason.
func TestForeignFilesAreRefused(t *testing.T) {
	segment := journal.SegmentName(1)
	for _, test := range []struct {
		name, file, want string
		damaged          bool
		change           func(t *testing.T, name, other string)
	}{
		{"database of another store", layout.IndexDBFile, "belongs to another store", true, takeFrom},
		{"database that is none", layout.IndexDBFile, "invalid database", false, overwrite(0, make([]byte, 4*os.Getpagesize()))},
		{"database of another version", layout.IndexDBFile, "version mismatch", false, overwrite(20, []byte{9}, int64(os.Getpagesize()))},
		{"empty database", layout.IndexDBFile, "state of the journal", true, truncate},
		{"no database", layout.IndexDBFile, "is missing", true, remove},
		{"segment of another store", segment, "belongs to another store", true, takeFrom},
		{"segment that is none", segment, "is not a journal segment", true, overwrite(0, []byte("XX"))},
		{"segment of another version", segment, "version 9, this program supports up to 1", false, overwrite(8, []byte{9, 0, 0, 0, 1, 2, 3, 4})},
		{"segment with a damaged header", segment, "header of", true, overwrite(20, []byte{1, 2, 3})},
		{"empty segment", segment, "0 bytes long", true, truncate},
		{"no segment", segment, "is missing", true, remove},
		{"another file in the journal", journal.Dir + "/holiday.jpg", "unexpected file journal/holiday.jpg", false, overwrite(0, nil)},
	} {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			dir, other := quickDir(t), quickDir(t)
			must(t, mustOpen(t, dir, small).Close())
			must(t, mustOpen(t, other, small).Close())
			test.change(t, filepath.Join(dir, test.file), filepath.Join(other, test.file))
			_, err := Open(dir, small)
			if err == nil || !strings.Contains(err.Error(), test.want) || !strings.Contains(err.Error(), filepath.Base(test.file)) ||
				errors.Is(err, ErrDamaged) != test.damaged {
				t.Errorf("error %v, want %q of %s", err, test.want, test.file)
			}
		})
	}
}

func takeFrom(t *testing.T, name, other string) { must(t, os.Rename(other, name)) }
func truncate(t *testing.T, name, _ string)     { must(t, os.Truncate(name, 0)) }
func remove(t *testing.T, name, _ string)       { must(t, os.Remove(name)) }

// overwrite changes some bytes of a file at off, and again so much further.
func overwrite(off int64, b []byte, further ...int64) func(t *testing.T, name, _ string) {
	return func(t *testing.T, name, _ string) {
		f, err := os.OpenFile(name, os.O_RDWR|os.O_CREATE, 0o600)
		must(t, err)
		defer f.Close()
		for _, more := range append(further, 0) {
			_, err := f.WriteAt(b, off+more)
			must(t, err)
		}
	}
}

func TestBind(t *testing.T) {
	t.Parallel()
	const one, two = "11111111-2222-4333-8444-555555555555", "91111111-2222-4333-8444-555555555555"
	dir := quickDir(t)
	s := mustOpen(t, dir, small)
	for _, bad := range []string{"", "x", strings.Repeat("g", 36), one + "0"} {
		if s.Bind(bad) == nil {
			t.Errorf("bound to %q", bad)
		}
	}
	for range 2 {
		must(t, s.Bind(one))
		if err := s.Bind(two); err == nil || !strings.Contains(err.Error(), one) {
			t.Errorf("bound to a second cluster: %v", err)
		}
		must(t, s.Close())
		s = mustOpen(t, dir, small)
	}
}

// A crash at any point during creation leaves either a store or a directory in which one can be
// created.
func TestCreateSurvivesLossOfPower(t *testing.T) {
	t.Parallel()
	for seed := range testseed.Range(t, 60) {
		d := vfstest.NewDisk()
		d.CutAfter(1 + int(seed%30))
		id := ""
		for range 10 {
			s, err := Open("", shortLived(d))
			if err == nil {
				if id != "" && s.ID() != id {
					t.Errorf("seed %d: the store has got another id", seed)
				}
				id = s.ID()
				s.Close()
			} else if !d.Lost() {
				t.Fatalf("seed %d: %v", seed, err)
			}
			if d.Lost() {
				d.Lose(newRand(seed))
			}
		}
		if id == "" {
			t.Errorf("seed %d: no store was created", seed)
		}
	}
}

func TestCreateReplacesTornDatabase(t *testing.T) {
	dir := quickDir(t)
	must(t, layout.BeginCreation(vfs.Dir(dir)))
	must(t, os.WriteFile(filepath.Join(dir, layout.IndexDBFile), filled(4, 1), 0o600))
	mustOpen(t, dir, small)
}

// A conversion finds the layer files by their names.
func TestLayerNamesDoNotChange(t *testing.T) {
	const want = "layers/0000000000001111/00000022.0000000000000033"
	if got := files.Name(layerOf(chunk.Ref{Volume: 0x1111, Index: 0x22}, 0x33)); got != want {
		t.Errorf("the name of a layer is %s, and was %s", got, want)
	}
}

// A database with a flipped bit is rebuilt. One that has lost a page may cause an error instead, but no panic.
func TestDamagedDatabaseCausesNoPanic(t *testing.T) {
	t.Parallel()
	whole := killedStore(t)
	content, err := os.ReadFile(filepath.Join(whole, layout.IndexDBFile))
	must(t, err)
	const pages = 56 // where the two meta pages say how many are in use
	le := binary.LittleEndian
	used := int(max(le.Uint64(content[pages:]), le.Uint64(content[os.Getpagesize()+pages:]))) * os.Getpagesize()
	content = content[:used]
	must(t, os.Truncate(filepath.Join(whole, layout.IndexDBFile), int64(used))) // bbolt lets it grow to 16 MiB
	found := 0
	for seed := range testseed.Range(t, 50) {
		rng := newRand(seed)
		dir := filepath.Join(quickDir(t), "damaged")
		must(t, os.CopyFS(dir, os.DirFS(whole)))
		b := bytes.Clone(content)
		if at := rng.IntN(used) &^ 4095; seed%2 == 0 {
			b[at+rng.IntN(128)] ^= 1 << rng.IntN(8)
		} else if seed%10 == 1 {
			clear(b[2*4096:])
		} else {
			clear(b[at : at+4096])
		}
		must(t, os.WriteFile(filepath.Join(dir, layout.IndexDBFile), b, 0o600))
		s, err := Open(dir, small)
		if err != nil {
			found++
			if !errors.Is(err, ErrDamaged) || !strings.Contains(err.Error(), layout.IndexDBFile) || !strings.Contains(err.Error(), "do not erase") || seed%10 != 1 {
				t.Errorf("seed %d: %v", seed, err)
			}
			continue
		}
		s.Close()
	}
	if found == 0 {
		t.Error("no damage has reached the error path")
	}
}
