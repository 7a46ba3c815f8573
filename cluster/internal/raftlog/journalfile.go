package raftlog

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"math/rand/v2"
	"os"

	"github.com/hashicorp/raft"
	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/internal/durable"
)

// JournalPath returns the path of the journal that belongs to the log at path.
func JournalPath(path string) string { return path + ".journal" }

// A journalFile is a journal that is open for appends.
type journalFile struct {
	path     string
	identity fs.FileInfo // never changes
	disk     Device

	generation uint64 // of the next frame
	next       int    // the offset of that frame in each half
	buffer     []byte // for its encoding
}

// maxGenerations bounds the generations of one journal. They count upward from a random number, so no two
// journals have the same ones.
const maxGenerations = math.MaxUint32

// createJournal replaces the journal at path with an empty one. The log must not depend on the old one.
func createJournal(path string) (*journalFile, error) {
	generation := 1 + rand.Uint64N(math.MaxUint64-maxGenerations)

	// Writing the zeros allocates the blocks. An append then needs no space, and its flush no metadata.
	content := make([]byte, journalSize)
	for _, half := range halves {
		copy(content[half:], encodeLabel(generation))
	}
	if err := durable.WriteFile(path, content); err != nil {
		return nil, err
	}

	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	identity, err := f.Stat()
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	// The large write has created large folios, and each append would dirty a whole one.
	_ = unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED) // not all file systems have a cache

	j := &journalFile{path: path, identity: identity, disk: dataFile{f}, generation: generation, buffer: make([]byte, maxFrameLen)}
	j.rewind()
	return j, nil
}

// rewind lets the next frame overwrite the first one.
func (j *journalFile) rewind() { j.next = blockSize }

func (j *journalFile) hasRoom(entries []*raft.Log) bool { return j.next+frameLen(entries) <= halfSize }

// append makes both copies of a frame durable, with one flush.
func (j *journalFile) append(entries []*raft.Log) error {
	size, err := j.disk.Seek(0, io.SeekEnd)
	if err != nil {
		return err
	}
	if size < journalSize {
		return damagedJournal(j.path, "it has shrunk to %d bytes", size)
	}

	encoded := frame{j.generation, entries}.encode(j.buffer)
	for _, half := range halves {
		if _, err := j.disk.WriteAt(encoded, int64(half+j.next)); err != nil {
			return err
		}
	}
	j.next += len(encoded)
	return j.disk.Sync()
}

// isLost reports whether the file was deleted or replaced.
func (j *journalFile) isLost() bool {
	now, err := os.Stat(j.path)
	replaced := err == nil && !os.SameFile(now, j.identity)
	return replaced || errors.Is(err, fs.ErrNotExist)
}

// damagedJournal returns a *fs.PathError, from which callers learn that the damaged file is not raft.db.
func damagedJournal(path, format string, args ...any) error {
	return &fs.PathError{Op: "check", Path: path, Err: fmt.Errorf("%w: %s", chunk.ErrDamaged, fmt.Sprintf(format, args...))}
}
