package journal

import (
	"bytes"
	"errors"
	"hash/crc32"
	"runtime"
	"syscall"
	"testing"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
	"github.com/localsnap/localsnap/chunkserver/store/vfs/vfstest"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
)

// A memoryFile is a segment's file. If fault is set, the reads that include the offset faultAt fail with it.
type memoryFile struct {
	vfs.File
	content []byte
	fault   error
	faultAt int64
}

func (f memoryFile) ReadAt(p []byte, off int64) error {
	if f.fault != nil && off <= f.faultAt && f.faultAt < off+int64(len(p)) {
		return f.fault
	}
	copy(p, f.content[off:])
	return nil
}

func (memoryFile) Uncache(_, _ int64) {}
func (memoryFile) Close() error       { return nil }
func (memoryFile) Sync() error        { return nil }

func windowOf(content []byte) *window {
	return newWindow(memoryFile{content: content}, int64(len(content)))
}

func TestWindowReadsAnyRange(t *testing.T) {
	rng := testseed.Rand(t, 0)
	content := make([]byte, 3*windowBytes+chunk.BlockSize)
	for i := range content {
		content[i] = byte(rng.Uint32())
	}

	w := windowOf(content)
	for range 100 {
		off := rng.Int64N(w.size)
		n := min(rng.Int64N(w.size), w.size-off)
		if !bytes.Equal(w.read(off, n), content[off:][:n]) {
			t.Fatalf("the %d bytes at %d are wrong", n, off)
		}
	}
	if w.read(w.size-1, 2) != nil {
		t.Error("a read past the end has succeeded")
	}
}

// A segmentFS replaces the content of every file.
type segmentFS struct {
	vfs.FS
	file memoryFile
}

func (s segmentFS) Open(name string) (_ vfs.File, err error) {
	s.file.File, err = s.FS.Open(name)
	return s.file, err
}

// The segment has a short record, and then a long one that ends in the second window.
func TestReplayBeyondFirstWindow(t *testing.T) {
	const length, last = 4 * windowBytes, 4*windowBytes - chunk.BlockSize
	for name, test := range map[string]struct {
		laterBatch int64 // the offset of a batch that follows lost ones, or 0
		fault      error
		faultAt    int64

		records int
		err     error
	}{
		"intact":                  {records: 2},
		"hole":                    {laterBatch: last, records: 2, err: ErrHole},
		"bad sector":              {fault: syscall.EIO, faultAt: last, records: 2, err: chunk.ErrDamaged},
		"bad sector after a hole": {laterBatch: 2 * windowBytes, fault: syscall.EIO, faultAt: last, records: 2, err: chunk.ErrDamaged},
		"failure in a record":     {fault: syscall.ENOMEM, faultAt: windowBytes, records: 1, err: syscall.ENOMEM},
		"failure after the end":   {fault: syscall.ENOMEM, faultAt: last, records: 2, err: syscall.ENOMEM},
	} {
		d, store := vfstest.NewDisk(), uuid.New()
		begin, err := Create(d, store, length)
		must(t, err)

		// The payload consists of zeros, so that it seems intact after a failed read too.
		content, seed := make([]byte, length), segmentSeed(store, begin.Segment)
		long := Record{Kind: KindMark, Batch: 1, flags: flagLast, payloadLen: windowBytes, payloadCRC: crc32.Checksum(content[:windowBytes], castagnoli)}
		copy(content, encodeHeader(store, begin.Segment, length))
		long.chain = (&Record{Kind: KindMark, Batch: 1}).put(content[segmentHeader:], seed)
		long.put(content[segmentHeader+recordHeader:], seed)
		if test.laterBatch != 0 {
			(&Record{Kind: KindMark, Batch: 9}).put(content[test.laterBatch:], seed)
		}

		fs := segmentFS{d, memoryFile{content: content, fault: test.fault, faultAt: test.faultAt}}
		found, err := New(fs, store, Options{SegmentBytes: length}).Replay(Start{First: begin.Segment, Saved: begin}, ignoreRecord)
		sameError := errors.Is(err, test.err) && errors.Is(err, ErrHole) == (test.err == ErrHole)
		if found.Pending != test.records || !sameError {
			t.Errorf("%s: %d records, %v; want %d, %v", name, found.Pending, err, test.records, test.err)
		}
	}
}

func ignoreRecord(*Record, bool) error { return nil }

func TestReplayDoesNotLoadWholeSegments(t *testing.T) {
	const length = 8 << 20
	fs, store := vfs.Dir(t.TempDir()), uuid.New()
	begin, err := Create(fs, store, length)
	must(t, err)
	j := New(fs, store, Options{SegmentBytes: length})

	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	_, err = j.Replay(Start{First: begin.Segment, Saved: begin}, ignoreRecord)
	must(t, err)
	runtime.ReadMemStats(&after)
	if allocated := after.TotalAlloc - before.TotalAlloc; allocated > 1<<20 {
		t.Errorf("the replay of an empty segment has allocated %d bytes", allocated)
	}
}
