// Package metafile verifies a backup of the cluster's metadata, and stores it in a local file.
package metafile

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"os"
	"path/filepath"

	"github.com/klauspost/compress/gzip"

	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/durable"
)

// Save unpacks and verifies a compressed backup, and then atomically replaces the file at path. If the
// existing file is a backup of another origin, a copy of it is retained under the name that Save returns.
// The backup of an unaccepted restore replaces no file.
//
// Save cannot verify a backup in a newer format. It stores that one beside path, and returns an error that says so.
func Save(path string, compressed []byte) (found Summary, retained string, err error) {
	tmp, err := unpackBeside(path, compressed)
	if err != nil {
		return found, "", err
	}
	defer os.Remove(tmp)
	found, err = examine(tmp)
	if errors.Is(err, fsm.ErrNewerFormat) {
		return found, "", saveUnchecked(path, tmp)
	}
	if err != nil {
		return found, "", fmt.Errorf("check the backup: %w", err)
	}
	if _, err := os.Lstat(path); err == nil && found.unaccepted { // the operator may need that file for another restore
		return found, "", fmt.Errorf("%s was not replaced, because the cluster's restore is not accepted: first run %s, or choose another name", path, fsm.AcceptCommand)
	}
	if retained, err = retainForeign(path, found.origin); err != nil {
		return found, "", fmt.Errorf("%s may be another cluster's only backup, so it was not replaced; move it elsewhere: %w", path, err)
	}
	return found, retained, durable.Replace(tmp, path)
}

// saveUnchecked renames the file tmp to PATH.unchecked. It always returns an error.
func saveUnchecked(path, tmp string) error {
	unchecked := path + ".unchecked"
	if err := durable.Replace(tmp, unchecked); err != nil {
		return err
	}
	return fmt.Errorf("this version cannot check the backup, because %w: saved it as %s, and left %s alone; upgrade localsnap on this machine",
		fsm.ErrNewerFormat, unchecked, path)
}

// unpackBeside writes a compressed backup to a temporary file in the directory of path.
func unpackBeside(path string, compressed []byte) (tmp string, err error) {
	content, err := gzip.NewReader(bytes.NewReader(compressed))
	if err != nil {
		return "", fmt.Errorf("read the backup: %w", err)
	}
	if tmp, err = writeBeside(path, content); err != nil {
		return "", fmt.Errorf("write the backup: %w", err)
	}
	return tmp, nil
}

// writeBeside writes and syncs a temporary file in the directory of path, and returns its name.
func writeBeside(path string, content io.Reader) (string, error) {
	tmp, err := os.CreateTemp(filepath.Dir(path), filepath.Base(path)+".*.tmp")
	if err != nil {
		return "", err
	}
	_, err = io.Copy(durable.Paced(tmp), content)
	if err := errors.Join(err, tmp.Sync(), tmp.Close()); err != nil {
		return "", errors.Join(err, os.Remove(tmp.Name()))
	}
	return tmp.Name(), nil
}

// retainForeign copies the file at path if it is a backup with another origin, and returns the name of
// the copy. It does not rename the file, because another machine may replace that at any time.
func retainForeign(path, origin string) (string, error) {
	f, err := os.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return "", nil
	}
	if err != nil {
		return "", err
	}
	defer f.Close()
	previous, err := summarize(f)
	switch {
	case errors.Is(err, fsm.ErrUnsealed), previous.origin == origin: // a restore rejects an unsealed file
		return "", nil
	case err != nil:
		return "", err
	}
	tmp, err := writeBeside(path, io.NewSectionReader(f, 0, math.MaxInt64))
	if err != nil {
		return "", err
	}
	defer os.Remove(tmp)
	retained := path + "." + previous.origin
	return retained, durable.Replace(tmp, retained)
}

// Summary summarizes a metadata backup.
type Summary struct {
	Cluster            string
	Entry              uint64 // index of the last Raft log entry included
	Volumes, Snapshots int

	origin string // the cluster and its last restore; a later backup of the same origin supersedes this one

	unaccepted bool // see fsm.State.Unaccepted
}

// examine verifies and summarizes the backup at path.
func examine(path string) (Summary, error) {
	f, err := os.Open(path)
	if err != nil {
		return Summary{}, err
	}
	defer f.Close()
	return summarize(f)
}

// summarize verifies and summarizes a backup.
func summarize(r io.Reader) (found Summary, err error) {
	err = fsm.CheckBackup(r, func(s *fsm.State) error {
		found = Summary{Cluster: s.Settings().Cluster.String(), Entry: s.Last().Index, Volumes: len(s.Roots()), unaccepted: s.Unaccepted()}
		found.origin = found.Cluster
		if s.Revived() != 0 {
			found.origin += fmt.Sprint("-", s.Revived())
		}
		_, found.Snapshots, err = s.Snapshots(fsm.SnapshotFilter{}, fsm.Page{})
		return err
	})
	return found, err
}
