package store

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/files"
	"github.com/localsnap/localsnap/chunkserver/store/internal/layout"
	"github.com/localsnap/localsnap/chunkserver/store/journal"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
)

// killedStore returns the directory of a crashed store, with some operations in the last
// checkpoint and some only in the journal.
func killedStore(t *testing.T) string {
	t.Helper()
	running := quickDir(t)
	s := mustOpen(t, running, small)
	must(t, s.Bind("11111111-2222-4333-8444-555555555555"))
	c := &client{Store: s, copyset: 7}
	c.must(t, writeOp(ref10, 1, 0, filled(10, 1)))
	c.must(t, writeOp(ref10, 2, 5, filled(2, 2)))
	c.must(t, writeOp(chunk.Ref{Volume: 9, Index: 4}, 1, 0, filled(1, 9)))
	s.Committed(7, c.lsn)
	must(t, s.Checkpoint(context.Background()))
	c.must(t, writeOp(ref10, 2, 0, filled(1, 3)))
	c.must(t, writeOp(ref10, 3, 100, filled(1, 4)))
	c.must(t, zeroOp(ref10, 3, 5, 1))
	c.must(t, chunk.Op{Kind: chunk.OpFlatten, Ref: chunk.Ref{Volume: 2}, Len: chunk.MaxOp, Views: []*chunk.View{cloneOf10}})
	c.must(t, chunk.Op{Kind: chunk.OpPurge, Ref: chunk.Ref{Volume: 9, Index: 4}, UpTo: chunk.MaxSeq})
	awaitSegment(t, s, running)
	dir := filepath.Join(quickDir(t), "killed")
	must(t, os.CopyFS(dir, os.DirFS(running)))
	return dir
}

// awaitSegment waits until the journal has preallocated its next segment, after which the
// directory no longer changes in the background.
func awaitSegment(t testing.TB, s *Store, dir string) {
	polltest.Await(t, "the next segment", func() bool {
		_, err := os.Stat(filepath.Join(dir, journal.SegmentName(s.journal.Last()+1)))
		return err == nil
	})
}

var cloneOf10 = chunk.NewView(2, chunk.NewLineage().Freeze(1), chunk.NewView(1, chunk.NewLineage().Freeze(2), nil))

// fingerprints maps each file name to a fingerprint of its contents and modification time.
func fingerprints(t *testing.T, dir string) map[string]string {
	t.Helper()
	prints := make(map[string]string)
	must(t, filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		info, err := d.Info()
		if err != nil {
			return err
		}
		prints[path] = fmt.Sprint(info.ModTime(), info.Mode())
		if !d.IsDir() {
			content, err := os.ReadFile(path)
			prints[path] += fmt.Sprintf(" %x", sha256.Sum256(content))
			return err
		}
		return nil
	}))
	return prints
}

func mustInspect(t *testing.T, dir string) *Inspection {
	t.Helper()
	i, err := Inspect(dir)
	must(t, err)
	t.Cleanup(func() { i.Close() })
	return i
}

func verify(t *testing.T, i *Inspection) (findings []Finding) {
	t.Helper()
	var last uint64
	must(t, i.Verify(context.Background(), func(f Finding) { findings = append(findings, f) }, func(done uint64) {
		if done < last || done > i.Used {
			t.Errorf("verified %d bytes of %d, after %d", done, i.Used, last)
		}
		last = done
	}))
	if len(findings) == 0 && last != i.Used {
		t.Errorf("verified %d bytes of %d", last, i.Used)
	}
	return findings
}

// Inspect shows the same state of a killed store as Open, and does not modify the directory.
func TestInspectShowsWhatOpenFinds(t *testing.T) {
	t.Parallel()
	dir := killedStore(t)
	before := fingerprints(t, dir)
	i := mustInspect(t, dir)
	if findings := verify(t, i); len(findings) > 0 || i.Damage != nil {
		t.Errorf("found %v, %v", findings, i.Damage)
	}
	var layers []LayerInfo
	must(t, i.Layers(func(l LayerInfo) { layers = append(layers, l) }))
	want := []LayerInfo{{ref10, 1, 10, 0}, {ref10, 2, 3, 0}, {ref10, 3, 1, 1}, {chunk.Ref{Volume: 2}, 0, 7, 0}, {chunk.Ref{Volume: 2}, 1, 3, 0}}
	if diff := cmp.Diff(want, layers); diff != "" {
		t.Error(diff)
	}
	if j := i.Journal; j.First != 1 || j.Last < j.First || j.SegmentBytes != small.SegmentBytes || j.Pending != 5 {
		t.Errorf("journal %+v", j)
	}
	must(t, i.Close())
	if diff := cmp.Diff(before, fingerprints(t, dir)); diff != "" {
		t.Error(diff)
	}

	s := mustOpen(t, dir, small)
	if i.ID != s.ID() || i.Cluster != "11111111-2222-4333-8444-555555555555" || i.Version != Newest {
		t.Errorf("store %s of cluster %s, version %d", i.ID, i.Cluster, i.Version)
	}
	opened := s.Copysets()
	for i := range opened {
		opened[i].Tail = nil
	}
	if diff := cmp.Diff(opened, i.Copysets); diff != "" || len(opened) != 1 {
		t.Error(diff)
	}
	if stored := s.storedBytes(); stored != i.Used {
		t.Errorf("the layers have %d bytes; shown %d", stored, i.Used)
	}
}

// Verify finds and locates each kind of corruption without modifying the directory.
func TestVerifyFindsDamage(t *testing.T) {
	t.Parallel()
	change := func(t *testing.T, name string, off int64, data []byte) {
		f, err := os.OpenFile(name, os.O_RDWR, 0)
		must(t, err)
		_, err = f.WriteAt(data, off)
		must(t, errors.Join(err, f.Close()))
	}
	for name, test := range map[string]struct {
		damage func(t *testing.T, dir string)
		want   string // in a finding
	}{
		"block": {func(t *testing.T, dir string) {
			change(t, filepath.Join(dir, files.SlotFile), 3*chunk.BlockSize+100, []byte("x"))
		}, "of chunk 1/0: content does not match"},
		"record": {func(t *testing.T, dir string) {
			change(t, filepath.Join(dir, journal.SegmentName(1)), 2*chunk.BlockSize+264, []byte("x"))
		}, "record at offset 8192 of journal/0000000000000001.seg"},
		"database": {func(t *testing.T, dir string) {
			// All pages but the first two, by which the database is opened.
			name := filepath.Join(dir, layout.IndexDBFile)
			info, err := os.Stat(name)
			must(t, err)
			change(t, name, 2*4096, make([]byte, info.Size()-2*4096))
		}, layout.IndexDBFile},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			dir := killedStore(t)
			test.damage(t, dir)
			before := fingerprints(t, dir)
			i, err := Inspect(dir)
			var told string
			if err == nil {
				told = fmt.Sprint(verify(t, i))
				must(t, i.Close())
			} else if told = err.Error(); !errors.Is(err, ErrDamaged) {
				t.Errorf("inspect: %v", err)
			}
			if !strings.Contains(told, test.want) {
				t.Errorf("found %s, want %q", told, test.want)
			}
			if diff := cmp.Diff(before, fingerprints(t, dir)); diff != "" {
				t.Error(diff)
			}
		})
	}
}

// Inspect rejects anything but a stopped store with a supported format, and leaves it unchanged.
func TestInspectRefuses(t *testing.T) {
	t.Parallel()
	empty, foreign, other := quickDir(t), quickDir(t), killedStore(t)
	must(t, os.WriteFile(filepath.Join(foreign, "holiday.jpg"), nil, 0o600))
	f, err := os.ReadFile(filepath.Join(other, layout.FormatFile))
	must(t, err)
	f[8] = 99
	must(t, os.WriteFile(filepath.Join(other, layout.FormatFile), f, 0o600))
	running := quickDir(t)
	awaitSegment(t, mustOpen(t, running, small), running)
	for dir, want := range map[string]string{
		empty:                           `it has no file "format"`,
		foreign:                         "holiday.jpg",
		other:                           "version 99",
		running:                         "in use: stop its chunkserver first",
		filepath.Join(empty, "nothing"): "no such file",
	} {
		whole := dir
		if filepath.Dir(dir) == empty {
			whole = empty
		}
		before := fingerprints(t, whole)
		if _, err := Inspect(dir); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("error %v, want %q", err, want)
		}
		if diff := cmp.Diff(before, fingerprints(t, whole)); diff != "" {
			t.Error(diff)
		}
	}
	// A look keeps stores out, not other looks.
	dir := killedStore(t)
	i := mustInspect(t, dir)
	must(t, mustInspect(t, dir).Close())
	if s, err := Open(dir, small); err == nil {
		s.Close()
		t.Error("Open succeeded during an inspection")
	}
	must(t, i.Close())
	mustOpen(t, dir, small)
}

// Inspect replays a store without changing it, and Verify finds corruption in each file.
func TestVerifyFindsCorruptFiles(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"", files.SlotFile, layout.IndexFile} {
		dir := quickDir(t)
		c := &client{Store: mustOpen(t, dir, small)}
		c.must(t, writeOp(ref10, 1, 0, distinct(1, 3)))
		c.must(t, writeOp(chunk.Ref{Volume: 2}, 1, 0, distinct(1, 3)))
		must(t, c.Checkpoint(t.Context()))
		c.must(t, writeOp(chunk.Ref{Volume: 3}, 1, 0, distinct(1, 2)))
		c.must(t, deletion(chunk.Ref{Volume: 2}))
		c.fail(errors.New("killed"))
		must(t, c.Close())
		if name != "" {
			file, err := vfs.Dir(dir).Open(name)
			must(t, err)
			must(t, errors.Join(file.WriteAt([]byte("rot"), 5), file.Close()))
		}
		i, err := Inspect(dir)
		must(t, err)
		var findings []Finding
		must(t, i.Verify(t.Context(), func(f Finding) { findings = append(findings, f) }, func(uint64) {}))
		if i.Version != Newest || i.Used != 5*chunk.BlockSize || len(findings) != min(len(name), 1) {
			t.Errorf("%q: version %d, %d bytes, findings %v", name, i.Version, i.Used, findings)
		}
		must(t, i.Close())
	}
}
