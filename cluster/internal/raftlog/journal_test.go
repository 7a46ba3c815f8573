package raftlog

import (
	"bytes"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/localsnap/localsnap/chunkserver/bolt"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

var steps = flag.Int("steps", 80, "number of steps of TestPowerFailuresWithJournal")

// The power fails at each flush of either file: in appends, checkpoints and truncations, and while the log stops, starts
// and recovers. That leaves the log from before or after the step, and never looks like damage.
func TestPowerFailuresWithJournal(t *testing.T) {
	tier.Full(t)
	synctest.Test(t, func(t *testing.T) {
		r := rand.New(rand.NewPCG(*seed, 4))
		m := startMachine(t)
		var failures []directory
		m.beforeSync = func(string) error {
			failures = append(failures, m.afterPowerFailure(r))
			return nil
		}

		total := 0
		for step := range *steps {
			before := summary(m)
			m.takeRandomStep(r)
			after := summary(m)

			for _, d := range failures {
				if got, err := m.summaryOf(d); got != before && got != after {
					t.Fatalf("seed %d: during step %d: %s, %v; want %s or %s", *seed, step, got, err, before, after)
				}
			}
			total += len(failures)
			failures = nil

			d := m.afterPowerFailure(r).withBadMetaPage(r.IntN(2))
			if got, err := m.summaryOf(d); got != after {
				t.Fatalf("seed %d: after step %d, with a bad meta page: %s, %v; want %s", *seed, step, got, err, after)
			}
		}
		t.Logf("%d power failures", total+*steps)
	})
}

func (m *machine) takeRandomStep(r *rand.Rand) {
	restart := func() {
		must(m.t, m.open())
		must(m.t, m.StartJournal())
	}

	switch r.IntN(16) {
	case 0:
		m.wait(2 * idleDelay)
	case 1:
		must(m.t, m.appendBytes(maxFrameLen))
	case 2:
		must(m.t, m.Close())
		restart()
	case 3:
		m.crash(m.afterPowerFailure(r))
		restart()
	default:
		change(m.t, r, m)
	}
}

// Frames follow each kind of commit. Then the power fails, and either meta page is damaged.
func TestBadMetaPageSplicesNoHistories(t *testing.T) {
	for name, commit := range map[string]func(*machine) error{
		"checkpoint":    func(m *machine) error { m.wait(idleDelay); return nil },
		"truncation":    func(m *machine) error { return m.DeleteRange(3, 4) },
		"empty log":     func(m *machine) error { return m.DeleteRange(1, 4) },
		"compaction":    func(m *machine) error { return m.DeleteRange(1, 2) },
		"direct append": func(m *machine) error { return m.appendBytes(maxFrameLen) },
		"gap":           func(m *machine) error { return m.StoreLog(&raft.Log{Index: 9}) },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r, m := rand.New(rand.NewPCG(*seed, 5)), startMachine(t)
				for range 3 {
					must(t, m.appendBytes(10))
				}
				must(t, commit(m))

				for frames := range 4 {
					for page := range 2 {
						if got, err := m.summaryOf(m.afterPowerFailure(r).withBadMetaPage(page)); got != summary(m) {
							t.Fatalf("after %d appends, without meta page %d: %s, %v; want %s", frames, page, got, err, summary(m))
						}
					}
					must(t, m.appendBytes(20))
				}
			})
		})
	}
}

// The power fails right after an acknowledgment, and one range of one file is then damaged.
func TestDamageAfterCrash(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := startMachine(t)
		fill := func() {
			for _, length := range []int{0, 1500, 6000, 10} {
				must(t, m.appendBytes(length))
			}
		}
		fill()
		older := readDirectory(t, m.path)
		m.wait(idleDelay)
		fill()
		intact, want := m.afterPowerFailure(rand.New(rand.NewPCG(*seed, 6))), summary(m)

		var harmless, reported int
		try := func(what string, d directory, mayReport bool) {
			switch got, err := m.summaryOf(d); {
			case got == want:
				harmless++
			case mayReport && errors.Is(err, chunk.ErrDamaged):
				reported++
			default:
				t.Errorf("%s: %s, %v; want %s", what, got, err, want)
			}
		}
		damageEachBlock(intact.db, older.db, func(what string, db []byte) {
			try("raft.db with "+what, directory{db, intact.journal}, true)
		})
		damageEachBlock(intact.journal, older.journal, func(what string, journal []byte) {
			try("the journal with "+what, directory{intact.db, journal}, len(journal) < journalSize)
		})
		t.Logf("%d harmless, %d reported", harmless, reported)
	})
}

// damageEachBlock passes copies of a file to try, with each kind of damage at each block that is not blank.
func damageEachBlock(intact, older []byte, try func(what string, damaged []byte)) {
	for at := 0; at < len(intact); at += blockSize {
		if bytes.Equal(intact[at:at+blockSize], make([]byte, blockSize)) {
			continue
		}
		for kind, damage := range map[string]func(b []byte) []byte{
			"a flipped bit":     func(b []byte) []byte { b[at+28] ^= 1; return b },
			"a zeroed sector":   func(b []byte) []byte { clear(b[at : at+512]); return b },
			"a zeroed MiB":      func(b []byte) []byte { clear(b[at:min(len(b), at+1<<20)]); return b },
			"a forgotten write": func(b []byte) []byte { copy(b[at:at+blockSize], older[min(at, len(older)):]); return b },
			"its end":           func(b []byte) []byte { return b[:at+blockSize/2] },
		} {
			try(fmt.Sprint(kind, " at ", at), damage(bytes.Clone(intact)))
		}
	}
}

// crashWithThreeFrames returns a stopped machine and its files. Blocks 1 to 3 of the journal have the entries 2 to 4.
func crashWithThreeFrames(t *testing.T) (*machine, directory) {
	m := startMachine(t)
	for range 3 {
		must(t, m.appendBytes(10))
	}
	left := readDirectory(t, m.path)
	m.crash(left)
	return m, left
}

// withoutBlocks returns a journal in which the blocks at some offsets are zero.
func withoutBlocks(journal []byte, offsets ...int) []byte {
	journal = bytes.Clone(journal)
	for _, at := range offsets {
		clear(journal[at : at+blockSize])
	}
	return journal
}

func TestDamagedJournalIsReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, left := crashWithThreeFrames(t)
		_, other := crashWithThreeFrames(t)
		for name, journal := range map[string][]byte{
			"missing":                nil,
			"empty":                  {},
			"short":                  left.journal[:journalSize-1],
			"zeroed":                 make([]byte, journalSize),
			"of another log":         other.journal,
			"without both labels":    withoutBlocks(left.journal, 0, halfSize),
			"without a first frame":  withoutBlocks(left.journal, blockSize, halfSize+blockSize),
			"without a middle frame": withoutBlocks(left.journal, 2*blockSize, halfSize+2*blockSize),
		} {
			d := directory{left.db, journal}
			d.write(t, m.path)
			_, err := Open(m.path)

			named, _ := errors.AsType[*fs.PathError](err)
			if !errors.Is(err, chunk.ErrDamaged) || named == nil || named.Path != JournalPath(m.path) {
				t.Fatalf("a journal that is %s: %v", name, err)
			}
			if !readDirectory(t, m.path).equal(d) {
				t.Errorf("Open has changed the files, although the journal is %s", name)
			}
		}
	})
}

func TestBadCopiesAreCounted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, left := crashWithThreeFrames(t)
		for at, want := range map[int]int{0: 1, blockSize: 1, halfSize + 2*blockSize: 1, 3 * blockSize: 0, 4 * blockSize: 0} {
			directory{left.db, withoutBlocks(left.journal, at)}.write(t, m.path)
			l := mustOpen(t, m.path)
			if last, _ := l.LastIndex(); last != 4 || l.BadCopies() != want {
				t.Errorf("without the block at %d, the log ends at %d, and has %d bad copies; want %d", at, last, l.BadCopies(), want)
			}
			must(t, l.Close())
		}
	})
}

// badSectors is a file that cannot be read from one offset up to another, in the given halves.
type badSectors struct {
	content  []byte
	halves   []int
	from, to int
}

func (b badSectors) ReadAt(p []byte, offset int64) (int, error) {
	for _, half := range b.halves {
		if int(offset) < half+b.to && int(offset)+len(p) > half+b.from {
			return 0, syscall.EIO
		}
	}
	return bytes.NewReader(b.content).ReadAt(p, offset)
}

func TestUnreadableBlocks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, left := crashWithThreeFrames(t)
		generation, _ := decodeLabel(left.journal)
		const damaged = -1
		for name, test := range map[string]struct {
			bad     badSectors
			entries int
		}{
			"the first half":    {badSectors{nil, halves[:1], 0, halfSize}, 3},
			"the second half":   {badSectors{nil, halves[1:], 0, halfSize}, 3},
			"a torn frame":      {badSectors{nil, halves[:], 4 * blockSize, 4*blockSize + maxFrameLen}, 3},
			"a complete frame":  {badSectors{nil, halves[:], blockSize, 2 * blockSize}, damaged},
			"all but the label": {badSectors{nil, halves[:], blockSize, halfSize}, damaged},
		} {
			test.bad.content = left.journal
			image, err := readImage(JournalPath(m.path), test.bad)
			must(t, err)

			found, err := image.replay(generation, 1)
			got := len(found.entries)
			if errors.Is(err, chunk.ErrDamaged) {
				got = damaged
			}
			if got != test.entries {
				t.Errorf("without %s: %d entries, %v; want %d", name, got, err, test.entries)
			}
		}
	})
}

func TestAppendNeedsOneFlush(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := startMachine(t)
		var flushed []string
		m.beforeSync = func(path string) error { flushed = append(flushed, path); return nil }
		for range 10 {
			must(t, m.appendBytes(200))
			m.wait(idleDelay / 2)
		}
		if !slices.Equal(flushed, slices.Repeat([]string{JournalPath(m.path)}, 10)) {
			t.Errorf("10 appends have flushed %v", flushed)
		}
	})
}

// The drive forgets all writes to the journal, so that only the checkpoints count.
func TestCheckpointsBoundTheLoss(t *testing.T) {
	for name, test := range map[string]struct {
		appends, entries, length int
		pause                    time.Duration
		maxLoss                  uint64
	}{
		"idle":         {appends: 3, entries: 1, pause: idleDelay},
		"steady":       {appends: 30, entries: 1, pause: maxTailAge / 11, maxLoss: 11},
		"many entries": {appends: 6, entries: maxTailEntries / 4, maxLoss: maxTailEntries},
		"full journal": {appends: 20, entries: 1, length: maxFrameLen - 100, maxLoss: halfSize / maxFrameLen},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				m := startMachine(t)
				blank, last := read(t, JournalPath(m.path)), uint64(1)
				for range test.appends {
					var entries []*raft.Log
					for range test.entries {
						last++
						entries = append(entries, &raft.Log{Index: last, Data: make([]byte, test.length)})
					}
					must(t, m.StoreLogs(entries))
					m.wait(test.pause)

					kept, err := m.lastIn(directory{m.devices[m.path].durable, blank})
					if err != nil || last-kept > test.maxLoss {
						t.Fatalf("of %d entries, %d are left: %v", last, kept, err)
					}
				}
				if got, err := m.summaryOf(readDirectory(t, m.path)); got != summary(m) {
					t.Errorf("the files have %s, %v; want %s", got, err, summary(m))
				}
			})
		})
	}
}

// A drive forgets a run of writes that it has flushed, such as those that share a flash page, and the member then
// crashes. The test logs the outcomes with and without a journal.
func TestForgottenWrites(t *testing.T) {
	for _, journal := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			m := newMachine(t)
			must(t, m.open())
			if journal {
				must(t, m.StartJournal())
			}
			must(t, m.appendBytes(200))
			m.wait(idleDelay)
			before := readDirectory(t, m.path)

			var writes []write
			m.beforeWrite = func(path string, p []byte, offset int64) error {
				writes = append(writes, write{path != m.path, bytes.Clone(p), offset})
				return nil
			}
			const appends = 6
			for range appends {
				must(t, m.appendBytes(200))
			}

			for _, run := range []int{1, 2, 4, 8} {
				var harmless, reported, silent int
				var worst uint64
				for first := range len(writes) - run + 1 {
					kept, err := m.lastIn(before.after(slices.Concat(writes[:first], writes[first+run:])))
					switch {
					case errors.Is(err, chunk.ErrDamaged):
						reported++
					case kept == 1+appends:
						harmless++
					default:
						must(t, err)
						silent++
						worst = max(worst, 1+appends-kept)
					}
				}

				t.Logf("journal %t, %d writes in a row: %d harmless, %d reported, %d silent with up to %d lost appends", journal, run, harmless, reported, silent, worst)
				if journal && (worst > uint64(run/2) || silent > 1 || run == 1 && reported > 0) {
					t.Error("the journal may lose only its last appends, and only those of which both copies are lost")
				}
			}
		})
	}
}

type write struct {
	toJournal bool
	content   []byte
	offset    int64
}

// after returns the files after writes that do not extend them.
func (d directory) after(writes []write) directory {
	d = directory{bytes.Clone(d.db), bytes.Clone(d.journal)}
	for _, w := range writes {
		file := d.db
		if w.toJournal {
			file = d.journal
		}
		copy(file[w.offset:], w.content)
	}
	return d
}

// One write or flush fails, at each place in turn. All later writes fail, and the files keep all acknowledged entries.
func TestFailedWriteKeepsBothFiles(t *testing.T) {
	for failing, reached := 1, true; reached; failing++ {
		synctest.Test(t, func(t *testing.T) {
			m, operations := startMachine(t), 0
			m.beforeSync = func(string) error {
				if operations++; operations == failing {
					return syscall.EIO
				}
				return nil
			}
			m.beforeWrite = func(path string, _ []byte, _ int64) error { return m.beforeSync(path) }

			acknowledged := uint64(1)
			for _, pause := range []time.Duration{0, idleDelay, 0} {
				err := m.appendBytes(10)
				if failed := operations >= failing; failed != errors.Is(err, syscall.EIO) {
					t.Fatalf("operation %d fails, and the append after operation %d returns %v", failing, operations, err)
				}
				if err == nil {
					acknowledged++
				}
				m.wait(pause)
			}
			_ = m.Close()

			reached = operations >= failing
			left := m.afterPowerFailure(rand.New(rand.NewPCG(*seed, 7)))
			if last, err := m.lastIn(left); last < acknowledged || reached != (left.journal != nil) {
				t.Fatalf("after operation %d has failed, the log ends at %d of %d, %v; journal: %t", failing, last, acknowledged, err, left.journal != nil)
			}
		})
	}
}

// raft.db cannot grow. The log stops, and does not open without its journal's entries.
func TestCheckpointOnFullDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := startMachine(t)
		size := int64(len(read(t, m.path)))
		m.beforeWrite = func(path string, _ []byte, offset int64) error {
			if path == m.path && offset >= size {
				return syscall.ENOSPC
			}
			return nil
		}
		for range 5 {
			must(t, m.appendBytes(100<<10))
		}
		want, journal := summary(m), read(t, JournalPath(m.path))
		m.wait(idleDelay)

		if err := m.appendBytes(10); !errors.Is(err, syscall.ENOSPC) {
			t.Errorf("an append after the checkpoint returns %v", err)
		}
		must(t, m.Close())
		if err := m.open(); !errors.Is(err, syscall.ENOSPC) || !bytes.Equal(read(t, JournalPath(m.path)), journal) {
			t.Errorf("a start on the full disk returns %v, or has changed the journal", err)
		}

		m.repairDisk()
		must(t, m.open())
		if got := summary(m); got != want {
			t.Errorf("the log has %s, want %s", got, want)
		}
	})
}

func TestNoSpaceForJournal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, _ := crashWithThreeFrames(t)
		must(t, os.Symlink("/dev/full", JournalPath(m.path)+".tmp"))
		must(t, m.open())
		if err := m.StartJournal(); !errors.Is(err, ErrNoJournal) || !errors.Is(err, syscall.ENOSPC) {
			t.Errorf("StartJournal returns %v", err)
		}

		must(t, m.appendBytes(10))
		if last, err := m.lastIn(directory{db: m.devices[m.path].durable}); last != 5 {
			t.Errorf("raft.db ends at %d, %v", last, err)
		}
		if files, _ := os.ReadDir(filepath.Dir(m.path)); len(files) != 1 {
			t.Errorf("the directory has %v", files)
		}
	})
}

func TestTruncatedFileFailsAppend(t *testing.T) {
	for _, suffix := range []string{"", JournalPath("")} {
		synctest.Test(t, func(t *testing.T) {
			m := startMachine(t)
			must(t, os.Truncate(m.path+suffix, blockSize))
			if err := m.appendBytes(10); !errors.Is(err, chunk.ErrDamaged) {
				t.Errorf("an append to a truncated raft.db%s: %v", suffix, err)
			}
		})
	}
}

// While a flush of an append or of a checkpoint hangs, readers get all earlier entries.
func TestReadsDoNotWaitForFlush(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := startMachine(t)
		must(t, m.appendBytes(10))
		want := summary(m)
		m.beforeSync = func(string) error {
			if got := summary(m); got != want {
				t.Errorf("during a flush, the log has %s, want %s", got, want)
			}
			return nil
		}

		must(t, m.appendBytes(10))
		want = summary(m)
		m.wait(idleDelay)
	})
}

func TestReadsDuringCheckpoints(t *testing.T) {
	l := mustOpen(t, newPath(t))
	must(t, l.StartJournal())
	must(t, l.StoreLog(&raft.Log{Index: 1}))

	const end = 100
	var reader sync.WaitGroup
	defer reader.Wait()
	reader.Go(func() {
		for seen := uint64(0); seen < end && !t.Failed(); {
			var entry raft.Log
			last, _ := l.LastIndex()
			if err := l.GetLog(last, &entry); err != nil || entry.Index != last || last < seen {
				t.Errorf("after entry %d, the last one is %d: %+v, %v", seen, last, entry, err)
			}
			seen = last
		}
	})
	for index := uint64(2); index <= end; index++ {
		must(t, l.StoreLog(&raft.Log{Index: index}))
		l.settle()
	}
}

// opensInOlderVersion reports whether versions 0.8.0 to 0.11.0 accept the checksum of a raft.db.
func opensInOlderVersion(t *testing.T, db []byte) bool {
	path := newPath(t)
	directory{db: db}.write(t, path)
	f, err := openFile(path, os.O_RDONLY)
	must(t, err)
	defer f.close()
	defer f.memory.Close()

	tree, err := bolt.ReadTree(path, f.disk)
	must(t, err)
	meta, err := readMeta(tree)
	must(t, err)
	sum, ok := meta.checksum()
	return !ok || sum == f.saved.sum
}

func TestOlderVersionRefusesLogWithJournal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, left := crashWithThreeFrames(t)
		m.beforeSync = func(string) error {
			now := readDirectory(t, m.path)
			if last, _ := m.lastIn(directory{db: now.db}); opensInOlderVersion(t, now.db) && last != 4 {
				t.Error("an older version opens raft.db before its recovery is complete")
			}
			return nil
		}
		for page := range 2 {
			if opensInOlderVersion(t, left.withBadMetaPage(page).db) {
				t.Errorf("an older version opens raft.db without meta page %d", page)
			}
		}

		must(t, m.open())
		must(t, m.StartJournal())
		m.repairDisk()
		must(t, m.appendBytes(10))
		want := summary(m)
		must(t, m.Close())
		if d := readDirectory(t, m.path); !opensInOlderVersion(t, d.db) || d.journal != nil {
			t.Error("a clean stop has left a journal, or a raft.db that needs one")
		}

		older := openAsOlderVersion(t, m.path, 0)
		defer older.Close()
		if got := summary(older); got != want {
			t.Errorf("the library finds %s, want %s", got, want)
		}
	})
}

func TestReadOnlyLogChangesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, left := crashWithThreeFrames(t)
		if last, err := m.lastIn(left); last != 4 || !readDirectory(t, m.scratch).equal(left) {
			t.Errorf("the log ends at %d, %v, or its files have changed", last, err)
		}
	})
}

// Only the journal can still have the last entries of a log whose raft.db is lost.
func TestNewLogKeepsForeignJournal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, left := crashWithThreeFrames(t)
		must(t, os.Remove(m.path))
		must(t, mustOpen(t, m.path).Close())
		if !bytes.Equal(read(t, JournalPath(m.path)), left.journal) {
			t.Error("the journal has changed")
		}
	})
}

func TestReplacedJournal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := startMachine(t)
		before := m.JournalIsLost()
		must(t, os.Remove(JournalPath(m.path)))
		deleted := m.JournalIsLost()
		must(t, os.WriteFile(JournalPath(m.path), []byte("other"), 0o600))
		if replaced := m.JournalIsLost(); before || !deleted || !replaced {
			t.Errorf("the journal counts as lost: at first %t, deleted %t, replaced %t", before, deleted, replaced)
		}

		must(t, m.appendBytes(10))
		must(t, m.Close())
		left := readDirectory(t, m.path)
		if last, err := m.lastIn(left); last != 2 || string(left.journal) != "other" || m.JournalIsLost() {
			t.Errorf("after a clean stop, the log ends at %d, %v, and the other file has %q", last, err, left.journal)
		}
	})
}

func TestScanFindsNewestFrames(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := startMachine(t)
		for index := range uint64(4) {
			must(t, m.StoreLog(&raft.Log{Index: 2 + index, Term: 1}))
		}
		must(t, m.DeleteRange(3, 5))
		must(t, m.StoreLogs([]*raft.Log{{Index: 3, Term: 2}, {Index: 4, Term: 2}}))
		left := readDirectory(t, m.path)
		m.crash(directory{nil, withoutBlocks(left.journal, 0, blockSize, halfSize)[:journalSize-halfSize/2]})
		must(t, os.Remove(m.path))

		runs, err := Scan(m.path)
		if err != nil || len(runs) != 1 || len(runs[0]) != 2 || runs[0][1].Index != 4 || runs[0][1].Term != 2 {
			t.Errorf("Scan = %+v, %v", runs, err)
		}
	})
}

// Later releases must read these bytes.
func TestJournalFormat(t *testing.T) {
	const label = "6c6f63616c736e61702072616674206a6f75726e616c20310a 0000000000000007 f66750b9"
	const encoded = "00ce216b 00000036 0000000000000007 0000000000000009" +
		" 0000000000000002 00 0000000000000003 00000003 616263 00000001 6d" +
		" 0000000000000004 01 0000000000000000 00000000 00000000"
	f := frame{7, []*raft.Log{
		{Index: 9, Term: 2, AppendedAt: time.Unix(0, 3), Data: []byte("abc"), Extensions: []byte("m")},
		{Index: 10, Term: 4, Type: raft.LogNoop},
	}}

	if got := fmt.Sprintf("%x", encodeLabel(7)); got != strings.ReplaceAll(label, " ", "") {
		t.Errorf("the label is %s", got)
	}
	block := f.encode(bytes.Repeat([]byte{0xff}, maxFrameLen))
	if got := fmt.Sprintf("%x", block); len(block) != blockSize || strings.TrimRight(got, "0") != strings.TrimRight(strings.ReplaceAll(encoded, " ", ""), "0") {
		t.Errorf("the frame is %.200s", got)
	}
	if got, _ := decodeFrame(block); !reflect.DeepEqual(got, f) {
		t.Errorf("the frame comes back as %+v", got)
	}
}
