package metafile

import (
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/google/uuid"
	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/fsm"
)

// emptyBackup returns the metadata backup of an empty cluster, and its origin.
func emptyBackup(t *testing.T, id uuid.UUID) ([]byte, string) {
	path := filepath.Join(t.TempDir(), "fsm.db")
	state, err := fsm.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	named := state.Apply([]fsm.LogEntry{{Index: 1, Data: fsm.Encode(fsm.InitCluster{Settings: fsm.DefaultSettings(id)}, fsm.Format)}})[0]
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

// newerBackup returns a sealed backup in the format after this version's.
func newerBackup(t *testing.T) []byte {
	path := filepath.Join(t.TempDir(), "fsm.db")
	db, err := bbolt.Open(path, 0o600, nil)
	if err != nil {
		t.Fatal(err)
	}
	err = db.Update(func(tx *bbolt.Tx) error {
		meta, err := tx.CreateBucket([]byte("meta"))
		if err != nil {
			return err
		}
		return meta.Put([]byte("format"), binary.BigEndian.AppendUint64(nil, fsm.Format+1))
	})
	if err := errors.Join(err, db.Close()); err != nil {
		t.Fatal(err)
	}
	content, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	hash := sha256.Sum256(content)
	return slices.Concat(content, []byte("lsnpseal"), hash[:])
}

func TestNewerFormatIsSavedUnchecked(t *testing.T) {
	t.Parallel()
	previous, _ := emptyBackup(t, uuid.New())
	path := filepath.Join(t.TempDir(), "localsnap")
	newer := newerBackup(t)
	var compressed bytes.Buffer
	w := gzip.NewWriter(&compressed)
	_, err := w.Write(newer)
	if err := errors.Join(err, w.Close(), os.WriteFile(path, previous, 0o600)); err != nil {
		t.Fatal(err)
	}
	for range 2 {
		if _, _, err := Save(path, compressed.Bytes()); !errors.Is(err, fsm.ErrNewerFormat) {
			t.Fatalf("Save returned %v", err)
		}
	}
	want := map[string][]byte{path: previous, path + ".unchecked": newer}
	files, _ := filepath.Glob(path + "*")
	for _, file := range files {
		if got, err := os.ReadFile(file); err != nil || !bytes.Equal(got, want[file]) || len(files) != len(want) {
			t.Errorf("%s, of %v, has the wrong content: %v", file, files, err)
		}
	}
}
