package cluster

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/localsnap/localsnap/cluster/internal/raftlog"
	"github.com/localsnap/localsnap/fsm"
)

// An entry is INDEX.TERM.COMMITTED, with an n for a leader's first one. A bar separates the pages.
func TestSalvageTakesOnlyProvenEntries(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		pages string
		want  int
	}{
		"intact":                           {"1.1.0 2.1.1 | 3.1.2", 2},
		"a gap":                            {"1.1.0 2.1.1 | 4.1.3 5.1.4", 2},
		"an ambiguous index":               {"1.1.0 2.1.1 | 2.2.1n 3.2.2 4.2.3", 1},
		"a falling term":                   {"1.2.0 | 2.1.0 3.1.2 | 4.2.3", 1},
		"the replacement is lost":          {"1.1.0 2.1.1 3.1.1 | 4.2.3 5.2.4", 1},
		"a whole term is lost":             {"1.1.0 2.1.1 3.1.1 | 4.3.3n 5.3.4", 1},
		"an older entry may have returned": {"1.1.0 2.2.1n | 3.3.2n 4.3.3", 1},
		"the next term":                    {"1.1.0 2.1.1 3.1.1 | 4.2.1n 5.2.4", 4},
		"a later term on the same page":    {"1.1.0 2.1.1 3.1.1 4.5.1n | 5.5.4", 4},
	} {
		var leaves [][]raft.Log
		for page := range strings.SplitSeq(c.pages, "|") {
			var leaf []raft.Log
			for text := range strings.FieldsSeq(page) {
				var entry raft.Log
				var committed uint64
				fmt.Sscanf(text, "%d.%d.%d", &entry.Index, &entry.Term, &committed)
				if strings.HasSuffix(text, "n") {
					entry.Type = raft.LogNoop
				}
				entry.Extensions = mark(&entry, committed)
				leaf = append(leaf, entry)
			}
			leaves = append(leaves, leaf)
		}

		if got, reason := collectRemnants(leaves).committedAfter(0, 0); len(got) != c.want {
			t.Errorf("%s: took %d entries, want %d: %s", name, len(got), c.want, reason)
		}
	}
}

// A disk loses a write, so a page keeps the entries of a deposed leader instead of those that replaced them.
func TestSalvageIgnoresOverwrittenEntries(t *testing.T) {
	t.Parallel()
	source := Config{Dir: t.TempDir()}
	log, err := raftlog.Open(logPath(source))
	check(t, err)
	store := func(first, last, term, maxCommitted uint64, name string) []byte {
		for i := first; i <= last; i++ {
			entry := &raft.Log{Index: i, Term: term, Data: fsm.Encode(fsm.CreateDir{User: "ann", Path: fmt.Sprint("/", name, i)}, fsm.Format)}
			entry.Extensions = mark(entry, min(i-1, maxCommitted))
			check(t, log.StoreLog(entry))
		}
		content, err := os.ReadFile(logPath(source))
		check(t, err)
		return content
	}
	store(1, 20, 1, 20, "first")
	deposed := store(21, 60, 1, 20, "deposed")
	check(t, log.DeleteRange(21, 60))
	current := store(21, 90, 2, 90, "second")
	check(t, log.Close())

	// bbolt picks free pages at random, so any old page could have been where any replacement is now.
	size := os.Getpagesize()
	for _, from := range pagesWith(t, deposed, "deposed") {
		for _, to := range pagesWith(t, current, "second") {
			damaged := bytes.Clone(current)
			copy(damaged[to*size:(to+1)*size], deposed[from*size:])
			binary.LittleEndian.PutUint64(damaged[to*size:], uint64(to)) // a page begins with its own number
			check(t, os.WriteFile(logPath(source), damaged, 0o600))

			file := filepath.Join(t.TempDir(), "backup")
			_, err := Salvage(source.Dir, file)
			check(t, err)

			backup, err := os.ReadFile(file)
			check(t, err)
			if bytes.Contains(backup, []byte("deposed")) || !bytes.Contains(backup, []byte("first10")) {
				t.Errorf("with the old page %d in place of page %d, the result has an overwritten entry, or lacks an early one", from, to)
			}
		}
	}
}

// pagesWith returns the numbers of the pages of a bbolt file that contain text. At least one must.
func pagesWith(t *testing.T, file []byte, text string) (numbers []int) {
	t.Helper()
	for number, page := range slices.Collect(slices.Chunk(file, os.Getpagesize())) {
		if bytes.Contains(page, []byte(text)) {
			numbers = append(numbers, number)
		}
	}

	if len(numbers) == 0 {
		t.Fatalf("no page has %q", text)
	}
	return numbers
}

func filesIn(t *testing.T, dir string) map[string]string {
	files := map[string]string{}
	check(t, filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		content, _ := os.ReadFile(path) // empty for a directory
		files[path] = string(content)
		return err
	}))
	return files
}

func TestRestoreFromDamagedLog(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := newTrio(t)
		for i := range c.config {
			c.config[i].SnapshotAfter = 4
		}
		c.startAll()
		c.pooled()
		c.settled()
		c.snapshots()
		for i, value := range []string{"kept", "lost-value", "later"} {
			c.put(uint64(i+2), value)
			c.settled()
		}
		c.stop(0)
		source := c.config[0]
		log, err := os.ReadFile(logPath(source))
		check(t, err)
		check(t, os.WriteFile(logPath(source), bytes.ReplaceAll(log, []byte("lost-value"), make([]byte, 10)), 0o600))
		check(t, os.Truncate(statePath(source), 100))
		before := filesIn(t, source.Dir)

		file := filepath.Join(t.TempDir(), "backup")
		result, err := Salvage(source.Dir, file)
		check(t, err)
		if !maps.Equal(before, filesIn(t, source.Dir)) {
			t.Error("the source has changed")
		}
		if result.Time.IsZero() {
			t.Error("the result has no time")
		}
		if result.MembersKnown || result.CheckLost(source) == nil {
			t.Errorf("the gap may hide a member, and two members respond, but the result is %+v", result)
		}

		c.stop(1)
		c.stop(2)
		check(t, result.CheckLost(source))
		c.config[0].Dir, c.config[0].Servers = filepath.Join(t.TempDir(), "alone"), source.Servers[:1]
		check(t, Bootstrap(c.config[0], file, revival))
		c.start(0)
		for i, want := range []string{"one", "kept", "", ""} {
			if got, err := get(t.Context(), c.node[c.leader()], uint64(i+1)); err != nil || got != want {
				t.Errorf("value %d is %q, %v; want %q", i+1, got, err, want)
			}
		}
	})
}
