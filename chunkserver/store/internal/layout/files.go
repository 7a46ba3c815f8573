package layout

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

// Names of files in a store's directory.
const (
	FormatFile  = "format"
	LockFile    = "lock"
	IndexFile   = "index"
	IndexDBFile = "index.db"
	MetaFile    = "meta.db" // the database of the formats up to 6
)

// missingFile reports the loss of a file without which the store cannot be opened.
func missingFile(name string) error {
	return fmt.Errorf("%w: file %q is missing", chunk.ErrDamaged, name)
}

// RequireFile returns an error unless a file exists.
func RequireFile(dir vfs.FS, name string) error {
	file, err := dir.Open(name)
	if errors.Is(err, fs.ErrNotExist) {
		return missingFile(name)
	} else if err != nil {
		return err
	}
	return file.Close()
}

// Touch durably creates an empty file in the top directory.
func Touch(dir vfs.FS, name string) error {
	file, err := dir.Create(name)
	if err != nil {
		return err
	}
	return errors.Join(file.Close(), dir.SyncDir("."))
}

// RemoveAll removes those of the files that exist.
func RemoveAll(dir vfs.FS, names ...string) error {
	for _, name := range names {
		if err := dir.Remove(name); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return nil
}

// ProbeDisk reads from the disk, to show whether it is reachable.
func ProbeDisk(dir vfs.FS) error {
	file, err := dir.Open(FormatFile)
	if err != nil {
		return err
	}
	defer file.Close()
	file.Uncache(0, 0) // the whole file
	return file.ReadAt(make([]byte, formatLen), 0)
}

const tmpSuffix = ".tmp"

// replaceFile atomically and durably replaces a file in the top directory.
func replaceFile(fs vfs.FS, name string, content []byte) error {
	file, err := fs.Create(name + tmpSuffix)
	if err != nil {
		return fmt.Errorf("replace %s: %w", name, err)
	}
	return replaceWith(fs, name, file, content)
}

// writeAndClose durably writes content to the start of a file. It closes the file even if that fails.
func writeAndClose(file vfs.File, content []byte) error {
	err := file.WriteAt(content, 0)
	if err == nil {
		err = file.Sync()
	}
	return cmp.Or(err, file.Close())
}

// replaceWith completes replaceFile with the open temporary file, which must not be longer than content.
func replaceWith(fs vfs.FS, name string, temporary vfs.File, content []byte) error {
	err := writeAndClose(temporary, content)
	if err == nil {
		err = fs.Rename(name+tmpSuffix, name)
	}
	if err == nil {
		err = fs.SyncDir(".")
	}
	if err != nil {
		return fmt.Errorf("replace %s: %w", name, err)
	}
	return nil
}
