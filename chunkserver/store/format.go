package store

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"slices"
	"strings"

	"github.com/google/uuid"
	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/chunkserver/store/files"
	"github.com/localsnap/localsnap/chunkserver/store/journal"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

// The file "format" says whose directory it is. It is 64 bytes long,
// little-endian, and only ever replaced as a whole:
//
//	 0 8   magic "LSSTORE\n"
//	 8 u32 version of everything in the directory: 5; 6 if there are slots; or 4, if no layers
//	       share a file
//	12 u32 CRC32C of bytes 16 to 63
//	16 16  store UUID
//	32 16  cluster UUID, or zeros
//	48 u64 length of a journal segment
//	56 u64 0
type format struct {
	version  uint32
	store    uuid.UUID
	cluster  uuid.UUID // or uuid.Nil
	segments int64
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

const (
	formatFile    = "format"
	formatMagic   = "LSSTORE\n"
	formatVersion = 5 // of a new directory
	unshared      = 4 // what wrote that would change files that are shared
	slotted       = 6 // the first that may have slots
	formatLen     = 64

	// Newest is the newest version of a directory that this program knows.
	Newest = slotted
)

// readFormat reads the format file of fs. It reports false if the directory
// is as good as empty, so that a store may be made in it.
func readFormat(fs vfs.FS) (f format, found bool, err error) {
	names, err := fs.List(".")
	if err != nil {
		return format{}, false, fmt.Errorf("list store: %w", err)
	}
	var foreign string
	for _, name := range names {
		switch name {
		case formatFile:
			found = true
		case formatFile + tmpSuffix, lockFile, "lost+found":
		case journal.Dir, files.Dir, metaFile:
			// Of a store that was being made: the format file comes last.
		default:
			foreign = name
		}
	}
	if !found {
		// Creating a store here would discard the metadata and the journal of the existing one.
		volumes, err := fs.List(files.Dir)
		if err != nil {
			return format{}, false, fmt.Errorf("list store: %w", err)
		}
		if slices.Contains(names, metaFile) && (len(volumes) > 0 || slices.Contains(names, files.SlotFile)) {
			return format{}, false, missingFile(formatFile)
		}
		if foreign != "" {
			return format{}, false, fmt.Errorf("not a store, and not empty: it holds %q", foreign)
		}
		return format{}, false, nil
	}
	// A process that was killed may have left names that are not durable.
	if err := fs.SyncDir("."); err != nil {
		return format{}, false, fmt.Errorf("sync store: %w", err)
	}
	f, err = parseFormat(fs)
	return f, true, err
}

func parseFormat(fs vfs.FS) (format, error) {
	file, err := fs.Open(formatFile)
	if err != nil {
		return format{}, fmt.Errorf("open format: %w", err)
	}
	defer file.Close()
	b := make([]byte, formatLen)
	size, err := file.Size()
	if err := errors.Join(err, file.ReadAt(b, 0)); err != nil {
		return format{}, fmt.Errorf("read format: %w", err)
	}
	le := binary.LittleEndian
	switch {
	case size < formatLen && strings.HasPrefix(formatMagic, string(b[:min(size, 8)])):
		return format{}, fmt.Errorf("%w: file %q is truncated", ErrDamaged, formatFile)
	case string(b[:8]) != formatMagic:
		return format{}, fmt.Errorf("file %q is not that of a store", formatFile)
	case le.Uint32(b[8:]) < unshared || le.Uint32(b[8:]) > Newest:
		return format{}, fmt.Errorf("store has version %d, this program knows %d", le.Uint32(b[8:]), Newest)
	case le.Uint32(b[12:]) != crc32.Checksum(b[16:], castagnoli):
		return format{}, fmt.Errorf("%w: file %q", ErrDamaged, formatFile)
	}
	return format{version: le.Uint32(b[8:]), store: uuid.UUID(b[16:32]), cluster: uuid.UUID(b[32:48]), segments: int64(le.Uint64(b[48:]))}, nil
}

// write makes f what the directory says of itself, durably.
func (f format) write(fs vfs.FS) error {
	b := make([]byte, formatLen)
	le := binary.LittleEndian
	copy(b, formatMagic)
	le.PutUint32(b[8:], f.version)
	copy(b[16:], f.store[:])
	copy(b[32:], f.cluster[:])
	le.PutUint64(b[48:], uint64(f.segments))
	le.PutUint32(b[12:], crc32.Checksum(b[16:], castagnoli))
	return replaceFile(fs, formatFile, b)
}

// hasSlots reports whether large data may lie in slots.
func (f format) hasSlots() bool { return f.version >= slotted }

// Advanced reports whether older programs refuse the directory, so that it may have what they don't
// know.
func (s *Store) Advanced() bool { return s.splits.Load() }

// Advance has the store use what directories up to a version have, which all who may come to
// read this one know. That is for good: older programs refuse the directory from then on.
func (s *Store) Advance(version int) error {
	s.formatMu.Lock()
	defer s.formatMu.Unlock()
	if s.format.hasSlots() || version < slotted {
		return nil
	}
	f := s.format
	f.version = slotted
	err := s.files.MakeSlots()
	if err == nil {
		err = f.write(s.fs)
	}
	if err == nil {
		_, err = s.files.OpenSlots()
	}
	if errors.Is(err, unix.ENOSPC) {
		return nil // the next call may find room
	}
	if err != nil {
		s.fail(err)
		return stopped(err)
	}
	s.format = f
	s.splits.Store(true)
	s.log.Info("the directory has a new version", "version", f.version)
	return nil
}

const tmpSuffix = ".tmp"

// replaceFile gives the file called name, in the top directory, a new
// content: after a crash it has the old or the new one.
func replaceFile(fs vfs.FS, name string, content []byte) error {
	file, err := fs.Create(name + tmpSuffix)
	if err != nil {
		return fmt.Errorf("replace %s: %w", name, err)
	}
	err = file.WriteAt(content, 0)
	if err == nil {
		err = file.Sync()
	}
	if closeErr := file.Close(); err == nil {
		err = closeErr
	}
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
