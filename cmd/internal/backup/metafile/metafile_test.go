package metafile

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/fsm"
)

// emptyBackup returns the metadata backup of an empty cluster, and its origin.
func emptyBackup(t *testing.T, id uuid.UUID) ([]byte, string) {
	path := filepath.Join(t.TempDir(), "fsm.db")
	state, err := fsm.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	named := state.Apply([]fsm.LogEntry{{Index: 1, Data: fsm.Encode(fsm.InitCluster{Settings: fsm.DefaultSettings(id)})}})[0]
	if err := errors.Join(named.Err, state.Close()); err != nil {
		t.Fatal(err)
	}
	found, err := examine(path)
	if err != nil {
		t.Fatal(err)
	}
	content, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return content, found.origin
}

func TestBackupOfAnotherClusterIsRetained(t *testing.T) {
	t.Parallel()
	id := uuid.New()
	content, origin := emptyBackup(t, id)
	_, other := emptyBackup(t, uuid.New())
	path := filepath.Join(t.TempDir(), "localsnap")
	if err := os.WriteFile(path, content, 0o600); err != nil {
		t.Fatal(err)
	}
	if retained, err := retainForeign(path, origin); retained != "" || err != nil {
		t.Errorf("a backup of the same cluster was retained in %q, %v", retained, err)
	}
	for range 2 { // the command was killed before it replaced the file
		if _, err := retainForeign(path, other); err != nil {
			t.Fatal(err)
		}
	}
	files, _ := filepath.Glob(path + "*")
	if want := []string{path, path + "." + id.String()}; !slices.Equal(files, want) {
		t.Fatalf("the files are %v, want %v", files, want)
	}
	for _, file := range files {
		if got, err := os.ReadFile(file); err != nil || !bytes.Equal(got, content) {
			t.Errorf("%s differs from the backup, %v", file, err)
		}
	}
}
