package journal

import (
	"encoding/hex"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/uuid"
	"go.uber.org/goleak"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
	"github.com/localsnap/localsnap/chunkserver/store/vfs/vfstest"
	"github.com/localsnap/localsnap/chunkserver/turn"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
)

func TestMain(m *testing.M) {
	buffer.Spoil(true)
	goleak.VerifyTestMain(m)
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// Remains of a reused file, or of a torn batch at the same offset, are never accepted as records.
func TestStaleRecordsAreNotRead(t *testing.T) {
	store := uuid.New()
	content := make([]byte, 4*chunk.BlockSize)
	put := func(off int, r Record, number uint64) uint32 {
		return r.put(content[off:], segmentSeed(store, number))
	}
	sum := put(segmentHeader, Record{Kind: KindMark, Batch: 7, flags: flagLast}, 2)
	seg := &segment{number: 2, seed: segmentSeed(store, 2)}
	r := &replay{ended: true}
	if _, _, ok := r.at(seg, windowOf(content), segmentHeader); !ok {
		t.Fatal("a good record is not found")
	}
	r = &replay{any: true, chain: sum, lastBatch: 7, ended: true}
	next := Record{Kind: KindMark, Batch: 8, chain: sum, flags: flagLast}
	off := int64(2 * segmentHeader)

	put(int(off), next, 2)
	if _, _, ok := r.at(seg, windowOf(content), off); !ok {
		t.Error("the next record is not found")
	}
	put(int(off), next, 1)
	if _, _, ok := r.at(seg, windowOf(content), off); ok {
		t.Error("a record of segment 1 was read from segment 2")
	}
	other := next
	other.chain++
	put(int(off), other, 2)
	if _, _, ok := r.at(seg, windowOf(content), off); ok {
		t.Error("a record that does not follow the one before was read")
	}
	next.put(content[off:], segmentSeed(uuid.New(), 2))
	if _, _, ok := r.at(seg, windowOf(content), off); ok {
		t.Error("a record of another store was read")
	}
}

// A later batch distinguishes a corrupt record from a torn end.
func TestLostBatches(t *testing.T) {
	store := uuid.New()
	seg := &segment{number: 2, seed: segmentSeed(store, 2)}
	for _, test := range []struct {
		last  uint64 // batch of the last good record
		ended bool   // which was the last of that
		found uint64 // batch that begins further on
		lost  bool
	}{
		{7, true, 7, false},  // left by a torn batch of an earlier run
		{7, true, 8, false},  // of the batch that is torn
		{7, true, 9, true},   // written when 8 was durable
		{7, false, 7, false}, // of the batch that is torn
		{7, false, 8, true},  // written when 7 was durable
	} {
		content := make([]byte, 4*chunk.BlockSize)
		(&Record{Kind: KindMark, Batch: test.found}).put(content[3*chunk.BlockSize:], seg.seed)
		r := &replay{any: true, lastBatch: test.last, ended: test.ended}
		if got := r.lost(seg, windowOf(content), 2*chunk.BlockSize); got != test.lost {
			t.Errorf("%+v: lost %v", test, got)
		}
	}
}

// A segment can be created again after a failure that followed the rename of its spare file.
func TestSegmentIsRetriedAfterRename(t *testing.T) {
	d, store := vfstest.NewDisk(), uuid.New()
	must(t, d.Mkdir(Dir))
	_, err := d.Create(Dir + "/spare.free")
	must(t, err)
	d.Aim(vfstest.IOError, "syncdir", 1)
	for _, want := range []error{vfstest.ErrFault, nil} {
		if _, err := makeSegment(d, store, 2, minSegment, Dir+"/spare.free", atOnce); !errors.Is(err, want) {
			t.Errorf("error %v, want %v", err, want)
		}
	}
}

// Spare files always have distinct names.
func TestSpareSegmentsHaveUniqueNames(t *testing.T) {
	d := vfstest.NewDisk()
	must(t, d.Mkdir(Dir))
	j := New(d, uuid.New(), Options{SegmentBytes: minSegment, Spared: 9})
	discard := func(number uint64, recycle string) {
		t.Helper()
		s, err := makeSegment(d, j.store, number, j.length, recycle, atOnce)
		must(t, err)
		must(t, s.log.Close())
		must(t, j.own.discard(number))
	}
	discard(9, "")
	discard(10, "")
	discard(9, j.own.reusable()) // made of what was 10
	for name := j.own.reusable(); name != ""; name = j.own.reusable() {
		s, err := makeSegment(d, j.store, uint64(len(j.live)), j.length, name, nil)
		must(t, err)
		j.live = append(j.live, s.number)
	}
	if len(j.live) != 1 {
		t.Errorf("%d files for reuse, want 1", len(j.live))
	}
}

// A power failure can leave a full-length file with holes. It must not become a segment, because a
// write to a hole fails on a full disk.
func TestOnlyWholeFilesAreUsedAgain(t *testing.T) {
	for name, fs := range map[string]vfs.FS{"in memory": vfstest.NewDisk(), "on disk": vfs.Dir(t.TempDir())} {
		t.Run(name, func(t *testing.T) {
			must(t, fs.Mkdir(Dir))
			j := New(fs, uuid.New(), Options{SegmentBytes: minSegment, Spared: 9})
			zeros := make([]byte, minSegment)
			for left, test := range map[string]struct {
				make func(vfs.File) error
				used bool
			}{
				"whole":       {func(f vfs.File) error { return f.WriteAt(zeros, 0) }, true},
				"short":       {func(f vfs.File) error { return f.WriteAt(zeros[chunk.BlockSize:], 0) }, false},
				"not written": {func(f vfs.File) error { return f.Allocate(minSegment) }, false},
				"with a hole": {func(f vfs.File) error {
					return errors.Join(f.WriteAt(zeros[:chunk.BlockSize], 0), f.WriteAt(zeros[2*chunk.BlockSize:], 2*chunk.BlockSize))
				}, false},
			} {
				path := Dir + "/" + left + freeSuffix
				file, err := fs.Create(path)
				must(t, err)
				must(t, errors.Join(test.make(file), file.Close(), j.own.adopt(path, path)))
				names, err := fs.List(Dir)
				must(t, err)
				if used := j.own.reusable() == path; used != test.used || slices.Contains(names, left+freeSuffix) != test.used {
					t.Errorf("%s: used again: %t; there are %q", left, used, names)
				}
			}
		})
	}
}

func TestRecordRoundTrip(t *testing.T) {
	rng := testseed.Rand(t, 0)
	for range 200 {
		r := Record{
			Kind: Kind(rng.Uint32()), flags: flags(rng.Uint32()), Batch: rng.Uint64(),
			Copyset: chunk.CopysetID(rng.Uint32()), chain: rng.Uint32(), Epoch: chunk.Epoch(rng.Uint64()),
			LSN: chunk.LSN(rng.Uint64()), Commit: chunk.LSN(rng.Uint64()), payloadLen: rng.Uint32(), payloadCRC: rng.Uint32(),
		}
		b := make([]byte, recordHeader)
		sum := r.put(b, 42)
		got, gotSum, ok := parseRecord(b, 42)
		if !ok || gotSum != sum {
			t.Fatal("own record is not accepted")
		}
		if diff := cmp.Diff(r, got, cmp.AllowUnexported(Record{})); diff != "" {
			t.Fatal(diff)
		}
		b[rng.IntN(recordHeader)] ^= 1 << rng.IntN(8)
		if _, _, ok := parseRecord(b, 42); ok {
			t.Fatal("a flipped bit is not noticed")
		}
	}
}

func FuzzParseRecord(f *testing.F) {
	b := make([]byte, recordHeader)
	(&Record{Kind: KindEntry, payloadLen: 99}).put(b, 5)
	f.Add(b)
	f.Fuzz(func(t *testing.T, b []byte) {
		r, sum, ok := parseRecord(b, 5)
		if !ok {
			return
		}
		again := make([]byte, recordHeader)
		if r.put(again, 5) != sum {
			t.Error("accepted input that does not round-trip")
		}
	})
}

// reopen resumes a journal, and returns it with the entries that it has.
func reopen(t *testing.T, d *vfstest.Disk, store uuid.UUID, begin Position) (*Journal, []chunk.LSN) {
	t.Helper()
	j := New(d, store, Options{SegmentBytes: minSegment, QueueBytes: 1 << 20, Spared: 2, Ahead: d})
	var entries []chunk.LSN
	_, err := j.Replay(Start{First: begin.Segment, Saved: begin}, func(r *Record, executed bool) error {
		if executed {
			t.Errorf("the record at %v was executed before anything was", r.At)
		}
		if r.Kind == KindEntry {
			entries = append(entries, r.LSN)
		}
		return nil
	})
	must(t, err)
	must(t, j.Resume(map[chunk.CopysetID]chunk.LSN{0: chunk.LSN(len(entries))}))
	return j, entries
}

// Acknowledged records are replayed across several segments, and after each open the journal ends
// with a complete batch.
func TestJournalIsReplayed(t *testing.T) {
	d, store := vfstest.NewDisk(), uuid.New()
	begin, err := Create(d, store, minSegment)
	must(t, err)
	const n = 20
	for round := range 4 {
		j, entries := reopen(t, d, store, begin)
		if len(entries) != round*n || len(entries) > 0 && entries[len(entries)-1] != chunk.LSN(round*n) {
			t.Fatalf("round %d: found %v", round, entries)
		}
		w := &j.writer
		r, _, err := j.read(Position{w.segment.number, w.off - chunk.BlockSize})
		if err != nil || r.Kind != KindMark || r.flags != flagLast || r.Batch != w.batch {
			t.Errorf("the journal ends with %+v, %v", r, err)
		}
		var executed []chunk.LSN
		ended := make(chan struct{})
		go func() {
			defer close(ended)
			j.Run(Duties{
				Ready:    func(bool) error { return nil },
				Execute:  func(r *Record) error { executed = append(executed, r.LSN); return nil },
				Executed: func() {},
				Fail:     func(err error) { t.Error(err) },
			})
		}()
		for i := range chunk.LSN(n) {
			data := make([]byte, chunk.BlockSize)
			op := chunk.Op{Kind: chunk.OpWrite, Ref: chunk.Ref{Volume: 1}, Token: chunk.Token{Seq: 1}, Len: chunk.BlockSize, Data: data, Sums: chunk.Checksums(nil, data)}
			done := make(chan error, 1)
			must(t, j.Append(t.Context(), []chunk.Entry{{LSN: chunk.LSN(round*n) + i + 1, Op: op}}, nil, func(err error) { done <- err }))
			turn.End()
			must(t, <-done)
		}
		closed := errors.New("closed")
		j.Refuse(closed)
		<-ended
		if err := j.Promise(t.Context(), 0, 1, func(error) {}); err != closed {
			t.Errorf("after the end: %v", err)
		}
		if len(executed) != n || executed[0] != chunk.LSN(round*n+1) {
			t.Errorf("executed %v", executed)
		}
		d.Kill(closer(j.Close))
	}
}

type closer func() error

func (c closer) Close() error { return c() }

// The encodings must not change unless the store's format version does.
func TestFormatsDoNotChange(t *testing.T) {
	store, dir := uuid.UUID{1, 2, 3}, t.TempDir()
	must(t, vfs.Dir(dir).Mkdir(Dir))
	seg, err := makeSegment(vfs.Dir(dir), store, 0x1122, minSegment, "", atOnce)
	must(t, err)
	defer seg.log.Close()
	segmentBytes, err := os.ReadFile(filepath.Join(dir, SegmentName(0x1122)))
	must(t, err)
	segmentBytes = segmentBytes[:48]

	recordBytes := make([]byte, recordHeader)
	r := Record{
		Kind: KindEntry, flags: flagLast, Batch: 0x11, Copyset: 0x22, chain: 0x33, Epoch: 0x44, LSN: 0x55, Commit: 0x66,
		payloadLen: 0x77, payloadCRC: 0x88,
	}
	r.put(recordBytes, seg.seed)

	for _, test := range []struct {
		what, want string
		got        []byte
	}{
		{"segment", "4c534a4f55524e4c01000000d0cd6a430102030000000000000000000000000022110000000000000080000000000000", segmentBytes},
		{"record", "4c53523101010000770000008800000011000000000000002200000033000000440000000000000055000000000000006600000000000000000000001b9b83cd", recordBytes},
	} {
		if got := hex.EncodeToString(test.got); got != test.want {
			t.Errorf("%s:\n%s, was\n%s", test.what, got, test.want)
		}
	}
}

// Preallocation is paced but finishes before the segment is needed, and Close does not wait for it.
func TestSegmentsAreMadeInTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := vfstest.NewDisk()
		must(t, d.Mkdir(Dir))
		const length = 1 << 20
		j := New(d, uuid.New(), Options{SegmentBytes: length, Ahead: d})
		j.startMaking(upcoming{number: 1})
		next := func() time.Duration {
			began := time.Now()
			s := <-j.spares
			must(t, s.err)
			must(t, s.segment.log.Close())
			return time.Since(began)
		}
		if took := next(); took < 4*restPeriod {
			t.Errorf("preallocation was not paced: it took %v", took)
		}
		synctest.Wait()
		j.written.Add(length)
		if took := next(); took > restPeriod {
			t.Errorf("the journal waited %v for it", took)
		}
		synctest.Wait()
		began := time.Now()
		must(t, j.awaitSpare().segment.log.Close())
		if took := time.Since(began); took > 0 {
			t.Errorf("preallocation paused for %v while the writer waited", took)
		}
		synctest.Wait()
		must(t, j.Close())
		if names := d.Names(Dir); len(names) != 3 {
			t.Errorf("left %q", names)
		}
	})
}

// An appending goroutine submits its record unless a write is in flight. No interleaving leaves a
// record unwritten.
func TestNoRecordIsLeftBehind(t *testing.T) {
	for name, fs := range map[string]vfs.FS{"in memory": vfstest.NewDisk(), "on disk": vfs.Dir(t.TempDir())} {
		t.Run(name, func(t *testing.T) {
			const length, writers, each = 256 << 10, 6, 200
			store := uuid.New()
			begin, err := Create(fs, store, length)
			must(t, err)
			j := New(fs, store, Options{SegmentBytes: length, QueueBytes: 200 << 10, Spared: 9, Ahead: fs})
			_, err = j.Replay(Start{First: begin.Segment, Saved: begin}, func(*Record, bool) error { return nil })
			must(t, err)
			must(t, j.Resume(make(map[chunk.CopysetID]chunk.LSN)))
			executed := make(map[chunk.CopysetID]chunk.LSN)
			var run, all sync.WaitGroup
			run.Go(func() {
				j.Run(Duties{
					Ready: func(bool) error { return nil },
					Execute: func(r *Record) error {
						if r.Kind == KindEntry && r.LSN != executed[r.Copyset]+1 {
							t.Errorf("entry %d of copyset %d after %d", r.LSN, r.Copyset, executed[r.Copyset])
						}
						executed[r.Copyset] = max(r.LSN, executed[r.Copyset])
						return nil
					},
					Executed: func() {},
					Fail:     func(err error) { t.Error(err) },
				})
			})
			for copyset := range chunk.CopysetID(writers) {
				all.Go(func() {
					rng := testseed.Rand(t, uint64(copyset))
					done := make(chan error, 4)
					for lsn := range chunk.LSN(each) {
						n := 1
						if rng.IntN(8) == 0 {
							n = 25 // too many to be begun at once
						}
						data := make([]byte, n*chunk.BlockSize)
						op := chunk.Op{Kind: chunk.OpWrite, Ref: chunk.Ref{Volume: 1}, Token: chunk.Token{Seq: 1}, Len: uint32(len(data)), Data: data, Sums: chunk.Checksums(nil, data)}
						must(t, j.Append(t.Context(), []chunk.Entry{{Copyset: copyset, LSN: lsn + 1, Op: op}}, nil, func(err error) { done <- err }))
						if lsn%4 != 3 && lsn != each-1 {
							continue
						}
						turn.End()
						for range lsn%4 + 1 {
							must(t, <-done)
						}
					}
				})
			}
			all.Wait()
			j.Refuse(errors.New("closed"))
			run.Wait()
			must(t, j.Close())
			for copyset, last := range executed {
				if last != each {
					t.Errorf("%d entries of copyset %d were executed", last, copyset)
				}
			}
		})
	}
}
