package raftlog

import (
	"bytes"
	"errors"
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/chunkserver/bolt"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/integration/testkit/damagetest"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
)

var seed = testseed.Flag("seed", "seed of the random tests")

// A store is a Log, or the library on a file of its own.
type store interface {
	raft.LogStore
	raft.StableStore
	Close() error
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func newPath(t testing.TB) string { return filepath.Join(t.TempDir(), "raft.db") }

func mustOpen(t testing.TB, path string) *Log {
	t.Helper()
	l, err := Open(path)
	must(t, err)
	t.Cleanup(func() { l.Close() })
	return l
}

// openAsOlderVersion opens a file as versions up to 0.7.0 do. pageSize applies to a new one.
func openAsOlderVersion(t testing.TB, path string, pageSize int) store {
	t.Helper()
	must(t, bolt.Check(path))
	options := &bbolt.Options{NoFreelistSync: true, FreelistType: bbolt.FreelistMapType, PageSize: pageSize}
	s, err := raftboltdb.New(raftboltdb.Options{Path: path, BoltOptions: options})
	must(t, err)
	return s
}

func read(t *testing.T, path string) []byte {
	t.Helper()
	image, err := os.ReadFile(path)
	must(t, err)
	return image
}

var keys = []string{"CurrentTerm", "LastVoteCand", "roster"}

// change makes one random commit.
func change(t *testing.T, r *rand.Rand, s store) {
	t.Helper()
	first, _ := s.FirstIndex()
	last, _ := s.LastIndex()
	data := func() []byte { return bytes.Repeat([]byte{byte(1 + r.IntN(255))}, 1+r.IntN(1<<r.IntN(14))) }

	switch r.IntN(10) {
	case 0, 1:
		must(t, s.Set([]byte(keys[r.IntN(len(keys))]), data()))
	case 2:
		must(t, s.DeleteRange(first, first+r.Uint64N(30)))
	case 3:
		must(t, s.DeleteRange(last-min(last, r.Uint64N(5)), last))
	default:
		var entries []*raft.Log
		for i := range 1 + r.Uint64N(8) {
			entries = append(entries, &raft.Log{Index: last + 1 + i, Data: data()})
		}
		must(t, s.StoreLogs(entries))
	}
}

// summary describes all that a store has.
func summary(s store) string {
	first, _ := s.FirstIndex()
	last, _ := s.LastIndex()
	hash := crc32.NewIEEE()
	for i := first; i <= last; i++ {
		var l raft.Log
		err := s.GetLog(i, &l)
		fmt.Fprintf(hash, "%d %s %v", l.Index, l.Data, err)
	}
	for _, key := range keys {
		value, err := s.Get([]byte(key))
		fmt.Fprintf(hash, "%s %v", value, err)
	}
	return fmt.Sprintf("entries %d to %d with sum %x", first, last, hash.Sum32())
}

func summaryOfFile(path string) (string, error) {
	l, err := OpenReadOnly(path)
	if err != nil {
		return "", err
	}
	defer l.Close()
	return summary(l), nil
}

func summaryOfImage(t *testing.T, image []byte) (string, error) {
	path := newPath(t)
	must(t, os.WriteFile(path, image, 0o600))
	defer os.Remove(path)
	return summaryOfFile(path)
}

// A volatileDevice remembers what a power failure would leave at least.
type volatileDevice struct {
	Device
	t          *testing.T
	path       string
	durable    []byte
	beforeSync func() error
}

func makeVolatile(t *testing.T, l *Log) *volatileDevice {
	d := &volatileDevice{Device: l.file.disk, t: t, path: l.file.path, durable: read(t, l.file.path)}
	d.beforeSync = func() error { return nil }
	l.file.disk = d
	return d
}

func (d *volatileDevice) Sync() error {
	if err := d.beforeSync(); err != nil {
		return err
	}
	d.durable = read(d.t, d.path)
	return nil
}

// afterPowerFailure returns an image in which each sector that is not flushed is old, new or garbage.
func (d *volatileDevice) afterPowerFailure(r *rand.Rand) []byte {
	const sector = 512
	written := read(d.t, d.path)
	image := make([]byte, len(written))
	copy(image, d.durable)

	for at := 0; at < len(image); at += sector {
		old, now := image[at:at+sector], written[at:at+sector]
		if bytes.Equal(old, now) {
			continue
		}
		switch r.IntN(3) {
		case 0:
			copy(old, now)
		case 1:
			copy(old, bytes.Repeat([]byte{0xa5}, sector))
		}
	}
	return image
}

// A power failure at any flush leaves the commit or the one before it, and never looks like damage.
func TestPowerFailures(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := rand.New(rand.NewPCG(*seed, 1))
		l := mustOpen(t, newPath(t))
		d := makeVolatile(t, l)
		var images [][]byte
		d.beforeSync = func() error {
			images = append(images, d.afterPowerFailure(r))
			return nil
		}

		for step := range 80 {
			before := summary(l)
			change(t, r, l)
			after := summary(l)

			for _, image := range images {
				if got, err := summaryOfImage(t, image); got != before && got != after {
					t.Fatalf("seed %d: during commit %d: %s, %v; want %s or %s", *seed, step, got, err, before, after)
				}
			}
			images = nil
			if got, err := summaryOfImage(t, d.afterPowerFailure(r)); got != after {
				t.Fatalf("seed %d: after commit %d: %s, %v; want %s", *seed, step, got, err, after)
			}
		}
	})
}

func TestBadMetaPageLosesNothing(t *testing.T) {
	appendEntry := func(l *Log) error { return l.StoreLog(&raft.Log{Index: 1}) }
	appendTwo := func(l *Log) error { return errors.Join(appendEntry(l), l.StoreLog(&raft.Log{Index: 2})) }
	for name, test := range map[string]struct {
		commit func(*Log) error
		then   func(*Log)
		killed bool // the page cache survives
	}{
		"vote":          {commit: func(l *Log) error { return l.Set([]byte(keys[1]), []byte("b")) }},
		"term":          {commit: func(l *Log) error { return l.SetUint64([]byte(keys[0]), 7) }},
		"entry, idle":   {commit: appendTwo, then: func(*Log) { <-time.After(2 * idleDelay) }},
		"entry, stop":   {commit: appendTwo, then: func(l *Log) { l.Close() }},
		"entry, killed": {commit: appendEntry, killed: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				l := mustOpen(t, newPath(t))
				d := makeVolatile(t, l)
				must(t, test.commit(l))
				want := summary(l)
				if test.then != nil {
					test.then(l)
				}
				synctest.Wait()

				for page := range 2 {
					image := bytes.Clone(d.durable)
					if test.killed {
						image = read(t, d.path)
					}
					image[page*os.Getpagesize()+64] ^= 1
					if got, err := summaryOfImage(t, image); got != want {
						t.Errorf("without meta page %d: %s, %v; want %s", page, got, err, want)
					}
				}
			})
		})
	}
}

func TestOpenRepairsMetaPage(t *testing.T) {
	path := newPath(t)
	l := mustOpen(t, path)
	must(t, l.StoreLog(&raft.Log{Index: 1}))
	want := summary(l)

	for page := range 2 {
		must(t, l.Close())
		image := read(t, path)
		clear(image[page*os.Getpagesize():][:os.Getpagesize()])
		must(t, os.WriteFile(path, image, 0o600))
		l = mustOpen(t, path)
	}
	if got := summary(l); got != want {
		t.Errorf("the log has %s, want %s", got, want)
	}
}

// bbolt itself flushes twice for a commit.
func TestEntriesNeedTwoFlushes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := mustOpen(t, newPath(t))
		flushes := 0
		makeVolatile(t, l).beforeSync = func() error { flushes++; return nil }
		for i := range uint64(10) {
			must(t, l.StoreLog(&raft.Log{Index: 1 + i}))
			<-time.After(idleDelay / 2)
		}
		if flushes != 20 {
			t.Errorf("10 commits took %d flushes", flushes)
		}
	})
}

func TestDamageIsDetected(t *testing.T) {
	r := rand.New(rand.NewPCG(*seed, 2))
	l := mustOpen(t, newPath(t))
	var images [][]byte
	for range 30 {
		images = append(images, read(t, l.file.path))
		change(t, r, l)
	}
	l.settle()
	intact, want, path := read(t, l.file.path), summary(l), newPath(t)

	for _, kind := range damagetest.Kinds {
		for range 100 {
			must(t, os.WriteFile(path, intact, 0o600))
			page, err := damagetest.Strike(r, path, kind, images[r.IntN(len(images))])
			must(t, err)

			got, err := summaryOfFile(path)
			harmless := page < 2 && kind != damagetest.Truncation
			if harmless && got != want || !harmless && !errors.Is(err, chunk.ErrDamaged) {
				t.Fatalf("seed %d: %s at page %d: %s, %v; the log had %s", *seed, kind, page, got, err, want)
			}
		}
	}
}

// The two versions take turns, also on a file from a machine with larger pages.
func TestOlderVersionSharesTheFile(t *testing.T) {
	r := rand.New(rand.NewPCG(*seed, 3))
	for _, pageSize := range []int{4 << 10, 16 << 10} {
		path, want := newPath(t), ""
		for turn := range 6 {
			var s store
			if turn%2 == 0 {
				s = openAsOlderVersion(t, path, pageSize)
			} else {
				s = mustOpen(t, path)
			}
			if got := summary(s); turn > 0 && got != want {
				t.Fatalf("seed %d: turn %d finds %s, want %s", *seed, turn, got, want)
			}
			for range 40 {
				change(t, r, s)
			}
			want = summary(s)
			must(t, s.Close())
		}

		image := read(t, path)
		clear(image[:pageSize])
		if got, err := summaryOfImage(t, image); got != want {
			t.Errorf("without the first page of %d bytes: %s, %v", pageSize, got, err)
		}
	}
}

// bbolt's own tools store a freelist, which no checksum covers.
func TestStoredFreelistIsIgnored(t *testing.T) {
	path := newPath(t)
	tool, err := raftboltdb.NewBoltStore(path)
	must(t, err)
	must(t, tool.StoreLog(&raft.Log{Index: 1}))
	want := summary(tool)
	must(t, tool.Close())

	must(t, mustOpen(t, path).Close())
	if got, err := summaryOfFile(path); got != want {
		t.Errorf("the log has %s, %v; want %s", got, err, want)
	}
}

// A tree of three levels grows and shrinks.
func TestLargeLog(t *testing.T) {
	l := mustOpen(t, newPath(t))
	for batch := range uint64(40) {
		var entries []*raft.Log
		for i := range uint64(50) {
			entries = append(entries, &raft.Log{Index: 1 + 50*batch + i, Data: make([]byte, 900)})
		}
		must(t, l.StoreLogs(entries))
	}

	for _, last := range []uint64{0, 700, 1990, 2000} {
		must(t, l.DeleteRange(0, last))
		if got, err := summaryOfImage(t, read(t, l.file.path)); got != summary(l) {
			t.Errorf("after a compaction up to %d: %s, %v", last, got, err)
		}
	}
}

func TestOpenLogDoesNotReadItsDisk(t *testing.T) {
	l := mustOpen(t, newPath(t))
	must(t, l.StoreLog(&raft.Log{Index: 1}))
	want := summary(l)
	if maps := string(read(t, "/proc/self/maps")); strings.Contains(maps, " "+l.file.path) {
		t.Error("the file on disk is mapped")
	}

	must(t, os.Truncate(l.file.path, 0))
	if got := summary(l); got != want {
		t.Errorf("the log has %s, want %s", got, want)
	}
	if err := l.StoreLog(&raft.Log{Index: 2}); !errors.Is(err, chunk.ErrDamaged) {
		t.Errorf("a write to a truncated file: %v", err)
	}
}

// Linux reports a failed write-back only once. Here the flush of an idle log gets that report.
func TestFailedFlushIsPermanent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := mustOpen(t, newPath(t))
		results := []error{nil, nil, syscall.EIO, nil, nil}
		makeVolatile(t, l).beforeSync = func() (err error) {
			err, results = results[0], append(results[1:], nil)
			return err
		}
		must(t, l.StoreLog(&raft.Log{Index: 1}))
		<-time.After(2 * idleDelay)

		if err := l.StoreLog(&raft.Log{Index: 2}); !errors.Is(err, syscall.EIO) {
			t.Errorf("the next write returns %v", err)
		}
	})
}

func TestLock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		path := newPath(t)
		older := openAsOlderVersion(t, path, 0)
		if _, err := Open(path); !errors.Is(err, errLocked) {
			t.Errorf("beside an older version: %v", err)
		}

		time.AfterFunc(lockTimeout/2, func() { older.Close() })
		mustOpen(t, path)
		if _, err := bbolt.Open(path, 0, &bbolt.Options{Timeout: time.Second}); err == nil {
			t.Error("an older version opens the file too")
		}
	})
}

// BenchmarkCommit compares the time of a commit with that of the library on a file of its own.
func BenchmarkCommit(b *testing.B) {
	stores := []store{mustOpen(b, newPath(b)), openAsOlderVersion(b, newPath(b), 0)}
	defer stores[1].Close()

	const run = 10 // commits in a row, so that each store pays for its own last write
	var took [2]time.Duration
	for first := uint64(1); b.Loop(); first += run {
		for i, s := range stores {
			began := time.Now()
			for index := first; index < first+run; index++ {
				must(b, s.StoreLog(&raft.Log{Index: index, Data: make([]byte, 200)}))
			}
			took[i] += time.Since(began)
		}
	}
	b.ReportMetric(float64(took[1])/float64(took[0]), "x-library")
}
