package cluster

import (
	"errors"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"testing/fstest"
	"time"
)

// contentOf returns the content of each file below dir, except for lost+found.
func contentOf(t *testing.T, dir string) map[string]string {
	t.Helper()
	found := make(map[string]string)
	err := fs.WalkDir(os.DirFS(dir), ".", func(path string, entry fs.DirEntry, err error) error {
		switch {
		case path == "lost+found":
			return fs.SkipDir
		case err != nil || entry.IsDir():
			return err
		}
		data, err := os.ReadFile(filepath.Join(dir, path))
		found[path] = string(data)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return found
}

func writeFiles(t *testing.T, dir string, content map[string]string) {
	t.Helper()
	source := make(fstest.MapFS)
	for path, text := range content {
		source[path] = &fstest.MapFile{Data: []byte(text)}
	}
	if err := os.CopyFS(dir, source); err != nil {
		t.Fatal(err)
	}
}

// replaceUntil replaces the files in dir, and stops after some changes as a killed process would. It reports whether it has stopped early.
func replaceUntil(t *testing.T, dir string, staged map[string]string, changes int) (killed bool) {
	r, err := OpenReplacement(dir)
	if err != nil {
		t.Fatal(err)
	}
	defer r.lock.Close()
	staging, err := r.Stage()
	if err != nil {
		t.Fatal(err)
	}
	writeFiles(t, staging, staged)

	r.afterChange = func() {
		if changes--; changes == 0 {
			runtime.Goexit()
		}
	}
	finished := make(chan error, 1)
	go func() {
		defer close(finished)
		err := r.Commit(time.Unix(0, 0))
		if err == nil {
			_, err = r.Finish()
		}
		finished <- err
	}()

	err, returned := <-finished
	if err != nil {
		t.Fatal(err)
	}
	return !returned
}

func TestReplacementSurvivesAKillAfterEachChange(t *testing.T) {
	t.Parallel()
	old := map[string]string{"raft.db": "old log", "raft.db.journal": "old journal", "fsm.db": "old state", "snapshots/1/meta.json": "old"}
	restored := map[string]string{"raft.db": "new log", "fsm.db": "new state", "snapshots/2/meta.json": "new", recordFile: "record"}

	for _, staged := range []map[string]string{restored, {}} {
		kills := 0
		for killed := true; killed; kills++ {
			dir := t.TempDir()
			writeFiles(t, dir, old)
			killed = replaceUntil(t, dir, staged, kills+1)

			r, err := OpenReplacement(dir)
			if err != nil {
				t.Fatal(err)
			}
			if r.Committed() {
				if _, err := openFiles(Config{ID: "a", Dir: dir}.withDefaults()); err == nil || !strings.Contains(err.Error(), "repeat that command") {
					t.Errorf("a member's start after %d changes: %v", kills+1, err)
				}
				_, err = r.Finish()
			}
			if err := errors.Join(err, r.Close()); err != nil {
				t.Fatal(err)
			}

			now, kept := contentOf(t, dir), contentOf(t, filepath.Join(dir, "lost+found", "19700101-000000"))
			if !maps.Equal(now, staged) || !maps.Equal(kept, old) {
				t.Errorf("after a kill at change %d, the directory has %v, and has kept %v", kills+1, now, kept)
			}
		}
		if least := len(old) + len(staged); kills < least {
			t.Errorf("only %d changes were interrupted, for %d files", kills, least)
		}
	}
}

func TestReplacementsKeepEachOthersFiles(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	writeFiles(t, dir, map[string]string{"raft.db": "first"})
	for _, content := range []string{"second", "third"} { // both in the same second
		replaceUntil(t, dir, map[string]string{"raft.db": content}, 0)
	}

	want := map[string]string{"19700101-000000/raft.db": "first", "19700101-000001/raft.db": "second"}
	if kept := contentOf(t, filepath.Join(dir, "lost+found")); !maps.Equal(kept, want) {
		t.Errorf("the directory has kept %v", kept)
	}
}
