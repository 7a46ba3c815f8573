package journal

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"os"
	"strconv"
	"strings"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

// A segment is one file of the journal. Its first block holds a little-endian header, padded with
// zeros:
//
//	 0 8   magic "LSJOURNL"
//	 8 u32 version, 1
//	12 u32 CRC32C of bytes 16 to 47
//	16 16  store UUID
//	32 u64 number of the segment
//	40 u64 length of the file
//
// Records start at the second block. The file is fully allocated and written before it gets its
// final name, so syncing a record changes no file system metadata. An obsolete segment is renamed
// and reused instead of deleted. Only a drive without space gets a sparse file; see sparse.go.
type segment struct {
	number uint64
	seed   uint32  // initial value of its records' header checksums
	log    vfs.Log // nil unless it is being written
	sparse bool    // see sparse.go
}

const (
	// Dir is the directory of all segments.
	Dir            = "journal"
	segmentSuffix  = ".seg"
	freeSuffix     = ".free"
	segmentMagic   = "LSJOURNL"
	segmentVersion = 1
	segmentHeader  = chunk.BlockSize // bytes, including padding
	headerFields   = 48              // bytes, without padding
)

// SegmentName returns the path of a segment, relative to the store.
func SegmentName(number uint64) string {
	return fmt.Sprintf("%s/%016x%s", Dir, number, segmentSuffix)
}

// freeName returns the path of a segment's file while it is not a segment.
func freeName(number uint64) string {
	return strings.TrimSuffix(SegmentName(number), segmentSuffix) + freeSuffix
}

// parseSegmentName returns the segment number in a file's base name.
func parseSegmentName(name string) (number uint64, ok bool) {
	digits, ok := strings.CutSuffix(name, segmentSuffix)
	if !ok || len(digits) != 16 {
		return 0, false
	}
	number, err := strconv.ParseUint(digits, 16, 64)
	return number, err == nil
}

// segmentSeed returns the initial value of a segment's header checksums.
func segmentSeed(store uuid.UUID, number uint64) uint32 {
	return crc32.Checksum(binary.LittleEndian.AppendUint64(store[:], number), castagnoli)
}

// makeSegment durably creates a segment of length bytes, reusing the file recycle unless that is
// "". While it fills a new file, it calls rest with the bytes written so far, and aborts if rest
// fails.
func makeSegment(fs vfs.FS, store uuid.UUID, number uint64, length int64, recycle string, rest func(made int64) error) (*segment, error) {
	name := recycle
	if name == "" {
		name = freeName(number)
	}
	file, err := openSegmentFile(fs, name, length, recycle == "", rest)
	if recycle != "" && errors.Is(err, os.ErrNotExist) { // an earlier attempt failed after the rename
		file, err = openSegmentFile(fs, name, length, true, rest)
	}
	if err != nil {
		return nil, fmt.Errorf("create journal segment: %w", err)
	}
	err = file.WriteAt(encodeHeader(store, number, length), 0)
	if err == nil {
		err = file.Sync()
	}
	if err == nil {
		err = fs.Rename(name, SegmentName(number))
	}
	if err == nil {
		err = fs.SyncDir(Dir)
	}
	file.Close() // the content is already durable, or will not be used
	if err != nil {
		return nil, fmt.Errorf("create journal segment: %w", err)
	}
	return openForWriting(fs, store, number)
}

// encodeHeader returns the first block of a segment.
func encodeHeader(store uuid.UUID, number uint64, length int64) []byte {
	header := make([]byte, segmentHeader)
	le := binary.LittleEndian
	copy(header, segmentMagic)
	le.PutUint32(header[8:], segmentVersion)
	copy(header[16:], store[:])
	le.PutUint64(header[32:], number)
	le.PutUint64(header[40:], uint64(length))
	le.PutUint32(header[12:], crc32.Checksum(header[16:48], castagnoli))
	return header
}

// openForWriting opens an existing segment for appending.
func openForWriting(fs vfs.FS, store uuid.UUID, number uint64) (*segment, error) {
	log, err := fs.OpenLog(SegmentName(number))
	if err != nil {
		return nil, fmt.Errorf("open journal segment: %w", err)
	}
	return &segment{number: number, seed: segmentSeed(store, number), log: log}, nil
}

// zeros fills new segments. It is never modified.
var zeros [256 << 10]byte

// openSegmentFile returns a fully written file of length bytes.
func openSegmentFile(fs vfs.FS, name string, length int64, create bool, rest func(made int64) error) (vfs.File, error) {
	if !create {
		file, err := fs.Open(name)
		if err != nil {
			return nil, err
		}
		size, err := file.Size()
		if err == nil && size == length {
			return file, nil
		}
		// A truncated file is rebuilt: replay would reject the segment for its length.
		if err := errors.Join(err, file.Close()); err != nil {
			return nil, err
		}
	}
	file, err := fs.Create(name)
	if err != nil {
		return nil, err
	}
	for off := int64(0); off < length; {
		p := zeros[:min(int64(len(zeros)), length-off)]
		err := file.WriteAt(p, off)
		if err == nil {
			file.WriteBack(off, int64(len(p)))
			off += int64(len(p))
			err = rest(off)
		}
		if err != nil {
			file.Close()
			return nil, errors.Join(err, fs.Remove(name)) // it may have taken the disk's last free space
		}
	}
	return file, nil
}

// readSegment opens a segment for its replay. The caller must close the window's file.
func (j *Journal) readSegment(number uint64) (*window, error) {
	file, size, err := j.openForReading(number)
	if err != nil {
		return nil, err
	}

	// A killed process may have left records only in the page cache. They must be durable before
	// replay relies on them.
	if err := file.Sync(); err != nil {
		file.Close()
		return nil, fmt.Errorf("sync journal segment: %w", err)
	}
	return newWindow(file, size), nil
}

// openForReading opens and validates a segment, and returns its length.
func (j *Journal) openForReading(number uint64) (file vfs.File, size int64, err error) {
	name := SegmentName(number)
	if file, err = j.homeOf(number).fs.Open(name); err != nil {
		return nil, 0, fmt.Errorf("open journal segment: %w", err)
	}
	header := make([]byte, headerFields)
	size, err = file.Size()
	if err == nil {
		err = file.ReadAt(header, 0)
	}
	if err != nil {
		err = fmt.Errorf("read journal segment: %w", err)
	} else if size != j.length || !j.isStaleHeader(header, number) {
		err = checkSegment(name, size, header, j.store, number)
	}
	if err != nil {
		file.Close()
		return nil, 0, err
	}
	return file, size, nil
}

// isStaleHeader reports whether a file still begins as it did before it became the given segment: with zeros, or with
// the header of another of this journal's segments.
func (j *Journal) isStaleHeader(content []byte, number uint64) bool {
	header := content[:headerFields]
	if isZero(header) {
		return true
	}
	named := binary.LittleEndian.Uint64(header[32:])
	return named != number && differingBytes(header, encodeHeader(j.store, named, j.length)) == 0
}

// checkSegment validates a segment's length and header. The header has nothing that the caller does not know,
// so one corrupt byte is harmless. That of another segment differs in its checksum too.
func checkSegment(name string, size int64, header []byte, store uuid.UUID, number uint64) error {
	le := binary.LittleEndian
	switch {
	case size < minSegment || size > maxSegment:
		return fmt.Errorf("%w: %s is %d bytes long", chunk.ErrDamaged, name, size)
	case differingBytes(header, encodeHeader(store, number, size)) <= 1:
		return nil
	case string(header[:8]) != segmentMagic:
		return fmt.Errorf("%w: %s is not a journal segment", chunk.ErrDamaged, name)
	case le.Uint32(header[8:]) != segmentVersion:
		return fmt.Errorf("%s has format version %d, this program supports up to %d", name, le.Uint32(header[8:]), segmentVersion)
	case le.Uint32(header[12:]) != crc32.Checksum(header[16:48], castagnoli):
		return fmt.Errorf("%w: header of %s", chunk.ErrDamaged, name)
	case uuid.UUID(header[16:32]) != store || le.Uint64(header[32:]) != number:
		return fmt.Errorf("%w: %s belongs to another store", chunk.ErrDamaged, name)
	case le.Uint64(header[40:]) != uint64(size):
		return fmt.Errorf("%w: %s is %d bytes long, want %d", chunk.ErrDamaged, name, size, le.Uint64(header[40:]))
	}
	return nil
}

// differingBytes counts the bytes of a that differ from those at the start of b.
func differingBytes(a, b []byte) (n int) {
	for i := range a {
		if a[i] != b[i] {
			n++
		}
	}
	return n
}
