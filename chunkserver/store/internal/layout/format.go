package layout

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"math/bits"
	"os"
	"slices"
	"strings"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/files"
	"github.com/localsnap/localsnap/chunkserver/store/internal/bitflip"
	"github.com/localsnap/localsnap/chunkserver/store/journal"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

// Format is the content of the file "format", which identifies the store. The file is
// little-endian, and is only replaced atomically:
//
//	 0 8   magic "LSSTORE\n"
//	 8 u32 version of the whole directory: 4 without shared layer files, 5 with them,
//	       6 with slots as well, 7 with slots only, 8 with a journal device
//	12 u32 CRC32C of bytes 16 to 63
//	16 16  store UUID
//	32 16  cluster UUID, or zeros
//	48 u64 length of a journal segment
//	56 u64 number of the journal's latest move; versions up to 0.6.0 ignore it, and write 0
//
// Up to version 7, that is all. Version 8 continues with the [placement] of the journal, and is sealed
// (sealed.go). The other files of versions 7 and 8 are the same, so a directory has 8 only while it needs to.
type Format struct {
	Version      uint32 // Invariant: at most Newest; see FileVersion
	Store        uuid.UUID
	Cluster      uuid.UUID // or uuid.Nil
	SegmentBytes int64
	journal      placement

	Corrected bool // the file has a flipped bit
}

// CorrectedFormat describes the corruption that Format.Corrected reports.
const CorrectedFormat = `file "` + FormatFile + `": a flipped bit was corrected`

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

const (
	formatMagic = "LSSTORE\n"
	formatLen   = 64

	oldestFormat = 4
	Slotted      = 6 // the first version with slots

	// Newest is the directory format to which a store is converted when it opens.
	Newest = 7
	// deviceFormat replaces Newest in the format file while the store has a journal device, so that earlier versions
	// reject the directory.
	deviceFormat = 8
	maxFormatLen = 8 << 10
)

// ReadFormat reads the format file. It reports false if the directory holds no store and one may be
// created in it.
func ReadFormat(fs vfs.FS) (f Format, found bool, err error) {
	names, err := fs.List(".")
	if err != nil {
		return Format{}, false, fmt.Errorf("list store: %w", err)
	}
	var foreign string
	for _, name := range names {
		switch name {
		case FormatFile:
			found = true
		case FormatFile + tmpSuffix, LockFile, "lost+found":
		case journal.Dir, files.Dir, MetaFile, files.SlotFile, IndexFile, IndexDBFile:
			// Left by an interrupted creation, which writes the format file last.
		default:
			foreign = name
		}
	}
	if !found {
		if err := checkUnused(fs, names); err != nil {
			return Format{}, false, err
		}
		if foreign != "" {
			return Format{}, false, fmt.Errorf("not a store, and not empty: it contains %q", foreign)
		}
		return Format{}, false, nil
	}
	// A killed process may have left directory entries that are not durable.
	if err := fs.SyncDir("."); err != nil {
		return Format{}, false, fmt.Errorf("sync store: %w", err)
	}
	f, err = ParseFormat(fs)
	return f, true, err
}

// BeginCreation marks a directory, so that [ReadFormat] recognizes the files of an interrupted creation.
// [Format.Write] removes the mark.
func BeginCreation(fs vfs.FS) error { return Touch(fs, FormatFile+tmpSuffix) }

// checkUnused returns an error unless the files of a directory without a format file are those of an
// interrupted creation. Creating a store would otherwise discard the metadata of an existing one.
func checkUnused(fs vfs.FS, names []string) error {
	volumes, err := fs.List(files.Dir)
	if err != nil {
		return fmt.Errorf("list store: %w", err)
	}
	if len(volumes) > 0 {
		return missingFile(FormatFile)
	}
	if !slices.Contains(names, files.SlotFile) && !slices.Contains(names, IndexFile) {
		return nil
	}
	if !slices.Contains(names, FormatFile+tmpSuffix) {
		return missingFile(FormatFile)
	}
	file, err := fs.Open(files.SlotFile)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	defer file.Close()
	size, err := file.Size()
	if err == nil && size > 0 {
		return missingFile(FormatFile)
	}
	return err
}

// ParseFormat reads the format file, and neither changes nor syncs anything.
func ParseFormat(fs vfs.FS) (Format, error) {
	file, err := fs.Open(FormatFile)
	if err != nil {
		return Format{}, fmt.Errorf("open format: %w", err)
	}
	defer file.Close()
	b := make([]byte, formatLen)
	size, err := file.Size()
	if err := errors.Join(err, file.ReadAt(b, 0)); err != nil {
		return Format{}, fmt.Errorf("read format: %w", err)
	}
	if size > formatLen {
		content, corrected, err := readSealed(fs, FormatFile, maxFormatLen)
		if err == nil && len(content) > formatLen {
			return decodeFormat(content, corrected)
		}
		if err != nil && !errors.Is(err, chunk.ErrDamaged) {
			return Format{}, fmt.Errorf("read format: %w", err)
		}
	}
	read := bytes.Clone(b)
	if size == formatLen {
		if err := correctFormat(fs, b); err != nil {
			return Format{}, err
		}
	}
	if size < formatLen && strings.HasPrefix(formatMagic, string(b[:min(size, 8)])) {
		return Format{}, fmt.Errorf("%w: file %q is truncated", chunk.ErrDamaged, FormatFile)
	}
	return decodeFormat(b, !bytes.Equal(b, read))
}

// decodeFormat decodes at least formatLen bytes of a format file, without a seal.
func decodeFormat(b []byte, corrected bool) (Format, error) {
	le := binary.LittleEndian
	version := le.Uint32(b[8:])
	f := Format{
		Version: min(version, Newest), Store: uuid.UUID(b[16:32]), Cluster: uuid.UUID(b[32:48]), SegmentBytes: int64(le.Uint64(b[48:])),
		journal: placement{moves: le.Uint64(b[56:])}, Corrected: corrected,
	}
	switch {
	case string(b[:8]) != formatMagic:
		return Format{}, fmt.Errorf("not a store: file %q has the wrong magic number", FormatFile)
	case version < oldestFormat || version > deviceFormat:
		return Format{}, fmt.Errorf("store has format version %d, this program supports up to %d", version, deviceFormat)
	case le.Uint32(b[12:]) != crc32.Checksum(b[16:formatLen], castagnoli):
		return Format{}, fmt.Errorf("%w: file %q", chunk.ErrDamaged, FormatFile)
	case version == deviceFormat && !f.journal.decode(b[formatLen:]):
		return Format{}, fmt.Errorf("%w: file %q, in the place of the journal", chunk.ErrDamaged, FormatFile)
	}
	return f, nil
}

// correctFormat undoes a flipped bit in the content of a format file that is not sealed.
//
// The checksum does not cover the version. One that differs from 7 in one bit counts as 7, unless the directory
// has the database of an older format. A later format must therefore not be numbered 15, 23 or the like.
func correctFormat(fs vfs.FS, b []byte) error {
	le := binary.LittleEndian
	if bits.OnesCount64(le.Uint64(b)^le.Uint64([]byte(formatMagic))) == 1 {
		copy(b, formatMagic)
	}
	if sum, ok := bitflip.Correct(b[16:], crc32.Checksum(b[16:], castagnoli), le.Uint32(b[12:])); ok {
		le.PutUint32(b[12:], sum)
	}
	if bits.OnesCount32(le.Uint32(b[8:])^Newest) != 1 {
		return nil
	}
	names, err := fs.List(".")
	if err != nil {
		return fmt.Errorf("list store: %w", err)
	}
	if slices.Contains(names, IndexFile) && !slices.Contains(names, MetaFile) && !slices.Contains(names, files.Dir) {
		le.PutUint32(b[8:], Newest)
	}
	return nil
}

// Write durably replaces the format file with f.
func (f Format) Write(fs vfs.FS) error {
	b := make([]byte, formatLen)
	le := binary.LittleEndian
	copy(b, formatMagic)
	le.PutUint32(b[8:], f.FileVersion())
	copy(b[16:], f.Store[:])
	copy(b[32:], f.Cluster[:])
	le.PutUint64(b[48:], uint64(f.SegmentBytes))
	le.PutUint64(b[56:], f.journal.moves)
	le.PutUint32(b[12:], crc32.Checksum(b[16:], castagnoli))
	if f.FileVersion() == deviceFormat {
		b = seal(f.journal.appendTo(b))
	}
	return replaceFile(fs, FormatFile, b)
}

// FileVersion returns the version in the format file.
func (f Format) FileVersion() uint32 {
	if f.journal.fitsFormat7() {
		return f.Version
	}
	return deviceFormat
}
