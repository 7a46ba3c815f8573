package history

import (
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/latency"
	"github.com/localsnap/localsnap/integration/testkit/testneed"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
)

// newStore returns a store that ignores the free space of the tests' file system.
func newStore(t testing.TB) *Store {
	return reopen(&Store{path: filepath.Join(t.TempDir(), "history")})
}

// reopen returns the store that a new process finds after a kill.
func reopen(old *Store) *Store {
	s := NewStore(old.path)
	s.open = func(path string) (writableFile, error) { return os.OpenFile(path, os.O_WRONLY|os.O_CREATE, 0o600) }
	return s
}

func flush(t testing.TB, s *Store) {
	t.Helper()
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
}

// sampleOf returns a sample in which the cluster and some volumes each have a rate of writes.
func sampleOf(perSecond uint64, volumes int) *Frame {
	f := newFrame(Step)
	subjects := []Subject{Cluster}
	for n := range volumes {
		subjects = append(subjects, Volume(fmt.Sprint(n, "-1700000000000000")))
	}
	for _, s := range subjects {
		*f.of(s) = figures{observed: Step, traffic: client.Traffic{Writes: 15 * perSecond}}
	}
	return f
}

// record adds a sample for each multiple of every after from, up to from+length. It returns the last time.
func record(s *Store, from time.Time, length, every time.Duration, sample *Frame) time.Time {
	for passed := every; passed <= length; passed += every {
		s.Add(from.Add(passed), sample)
	}
	return from.Add(length)
}

func last(length time.Duration, now time.Time) Period { return Period{now.Add(-length), now, now} }

// writes returns the rate of writes in each point of the cluster's series.
func writes(s *Store, p Period) (rates []float64) {
	for _, point := range s.Series(p, Cluster) {
		rates = append(rates, point.Rate.Writes)
	}
	return rates
}

func TestTiersFillTheFile(t *testing.T) {
	t.Parallel()
	next := int64(0)
	for n, tier := range tiers {
		if tier.first != next || n > 0 && tier.step%tiers[n-1].step != 0 {
			t.Errorf("tier %d is %+v", n, tier)
		}
		next += tier.slots
	}
	if end := offsetOf(next-1, slotSize/pageSize-1) + pageSize; end != maxSize || maxSize != 256<<20 {
		t.Errorf("the last page ends at %d, and MaxSize is %d", end, maxSize)
	}
}

// After more than a year and a restart, each period is complete.
func TestPeriods(t *testing.T) {
	t.Parallel()
	s := newStore(t)
	now := record(s, midnight, 400*day, 2*time.Hour, sampleOf(1, 1))
	now = record(s, now, 8*day, 30*time.Minute, sampleOf(1, 1))
	now = record(s, now, day, 5*time.Minute, sampleOf(1, 1))
	now = record(s, now, 70*time.Minute, Step, sampleOf(1, 1))
	flush(t, s)
	s = reopen(s)
	for length, want := range map[time.Duration]int{time.Hour: 240, day: 288, 7 * day: 337, 30 * day: 361, 365 * day: 366} {
		for _, subject := range []Subject{Cluster, Volume("0-1700000000000000")} {
			if got := len(s.Series(last(length, now), subject)); got < want-1 || got > want {
				t.Errorf("%s has %d points in the last %v, want %d", subject, got, length, want)
			}
		}
	}
	night := Period{now.Add(-30 * time.Hour), now.Add(-22 * time.Hour), now}
	if night.Step() != 5*time.Minute {
		t.Errorf("last night has steps of %v", night.Step())
	}
	if info, err := os.Stat(s.path); err != nil || info.Size() > 8<<20 {
		t.Errorf("the file of a small cluster is %v, %v", info, err)
	}
}

// A merged frame has the means and the percentile of all requests, and not the means of its parts. It is the same
// before and after its interval has ended.
func TestMerge(t *testing.T) {
	t.Parallel()
	volume := Volume("v")
	with := func(requests, bound, used uint64) *Frame {
		f := newFrame(Step)
		*f.of(volume) = figures{
			observed: Step, traffic: client.Traffic{Writes: requests}, used: used, measured: true,
			latency: latency.Timings{Counts: map[uint64]uint64{bound: requests}, Total: requests * bound},
		}
		return f
	}
	cut := newFrame(Step)
	cut.cut = true
	s, now := newStore(t), midnight
	for _, f := range []*Frame{with(896, 1000, 7), with(4, 100_000, 5), newFrame(Step), cut} {
		now = record(s, now, Step, Step, f)
	}
	want := []client.HistoryPoint{{
		Time:     uint64(midnight.UnixMicro()),
		Activity: client.Activity{Rate: writing(900.0 / 45), Latency: 1440, LatencyP99: 1000, Used: new(uint64(5))},
	}}
	for _, length := range []time.Duration{day, 7 * day, 30 * day, 365 * day} {
		expect(t, fmt.Sprint("the running ", length), s.Series(last(length, now), volume), want)
	}
	now = record(s, now.Add(3*day), Step, Step, cut)
	expect(t, "the ended day", s.Series(last(365*day, now), volume), want)
}

func TestRank(t *testing.T) {
	t.Parallel()
	f := newFrame(Step)
	for s, of := range map[Subject]figures{
		Volume("database"): {traffic: client.Traffic{Writes: 1500, WrittenBytes: 1500 << 12}},
		Volume("backup"):   {traffic: client.Traffic{Reads: 300, ReadBytes: 300 << 20}},
		Volume("idle"):     {},
		Drive(1):           {latency: meanOnly(10, 10*time.Millisecond)},
		Drive(2):           {latency: meanOnly(10, 10*time.Millisecond), readLatency: meanOnly(1, 9*time.Millisecond)},
	} {
		of.observed = Step
		*f.of(s) = of
	}
	quiet := newFrame(Step)
	*quiet.of(Drive(2)) = figures{observed: Step, readLatency: meanOnly(1, time.Millisecond)}
	s := newStore(t)
	now := record(s, record(s, midnight, Step, Step, f), Step, Step, quiet)
	volumes, drives := s.Rank(last(time.Hour, now)).Lists()
	expect(t, "the volumes", volumes, []client.RankedVolume{
		{ID: "backup", Activity: client.Activity{Rate: &client.HistoryRate{Reads: 10, ReadBytes: 10 << 20}}},
		{ID: "database", Activity: client.Activity{Rate: &client.HistoryRate{Writes: 50, WrittenBytes: 50 << 12}}},
	})
	expect(t, "the drives", drives, []client.RankedDrive{
		{Chunkserver: 2, Activity: client.Activity{Rate: writing(0), Latency: 1000, ReadLatency: 5000}, PeakLatency: 9000},
		{Chunkserver: 1, Activity: client.Activity{Rate: writing(0), Latency: 1000}, PeakLatency: 1000},
	})
	if volumes, _ := s.Rank(last(Step, now)).Lists(); len(volumes) != 0 {
		t.Errorf("the quiet step has the volumes %v", volumes)
	}
}

// While the clock is years ahead or behind, each sample costs at most one frame of each tier.
func TestClockJumps(t *testing.T) {
	t.Parallel()
	for _, jump := range []time.Duration{10 * 365 * day, -10 * 365 * day, 2 * day, -3 * day, -100 * 365 * day} {
		s := newStore(t)
		now := record(s, midnight, day+time.Hour, 5*time.Minute, sampleOf(1, 0))
		record(s, now.Add(jump), 10*time.Minute, Step, sampleOf(1000, 0))
		flush(t, s)
		s = reopen(s)
		now = record(s, now.Add(10*time.Minute), 10*time.Minute, Step, sampleOf(1, 0))
		rates := writes(s, last(day, now))
		if len(rates) < 288-2-3 {
			t.Errorf("a jump of %v has left %d of the day's 288 points", jump, len(rates))
		}
		for _, rate := range rates {
			if rate != 1 {
				t.Fatalf("a jump of %v has left the rates %v", jump, rates)
			}
		}
	}
}

// A clock that was ahead has merged the running day too early.
func TestMergeAgainAfterTheClockIsSetBack(t *testing.T) {
	t.Parallel()
	s := newStore(t)
	now := record(s, midnight, time.Minute, Step, sampleOf(1, 0))
	record(s, now.Add(2*day), Step, Step, sampleOf(9, 0))
	now = record(s, now, time.Minute, Step, sampleOf(3, 0))
	expect(t, "the year", writes(s, last(365*day, now)), []float64{2})
}

func TestCorruptionCostsOnlyItsFrames(t *testing.T) {
	t.Parallel()
	random := testseed.Rand(t, 0)
	s := newStore(t)
	now := record(s, midnight, time.Hour, Step, sampleOf(1, 200)) // two pages
	flush(t, s)
	file, err := os.OpenFile(s.path, os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	for n := range 60 {
		slot := intervalAt(0, midnight.Add(time.Duration(4*n)*Step)).slot()
		offset := offsetOf(slot, int64(n%2)) + random.Int64N(2*headerSize)
		if _, err := file.WriteAt([]byte("corrupt"), offset); err != nil {
			t.Fatal(err)
		}
	}
	for when, s := range map[string]*Store{"while it runs": s, "after a restart": reopen(s)} {
		if n := len(writes(s, last(time.Hour, now))); n != 180 {
			t.Errorf("%s: 60 corrupt frames have left %d of 240", when, n)
		}
	}
	for what, damage := range map[string]func() error{
		"truncated": func() error { return file.Truncate(1000) },
		"deleted":   func() error { return os.Remove(s.path) },
	} {
		if err := damage(); err != nil {
			t.Fatal(err)
		}
		now = record(s, now.Add(time.Hour), time.Minute, Step, sampleOf(2, 0))
		flush(t, s)
		expect(t, "the "+what+" file", writes(reopen(s), last(time.Hour, now)), []float64{2, 2, 2, 2})
	}
}

// faultyFile accepts some bytes, and then fails.
type faultyFile struct {
	writableFile
	room  int
	syncs *int
}

func (f *faultyFile) WriteAt(b []byte, offset int64) (int, error) {
	n, err := f.writableFile.WriteAt(b[:min(len(b), f.room)], offset)
	f.room -= n
	if n < len(b) {
		err = syscall.ENOSPC
	}
	return n, err
}

func (f *faultyFile) Sync() error { *f.syncs++; return nil }

// limit makes each flush of s fail after some bytes. It returns the number of syncs so far.
func limit(s *Store, room int) (syncs *int) {
	open, syncs := reopen(s).open, new(int)
	s.open = func(path string) (writableFile, error) {
		file, err := open(path)
		return &faultyFile{file, room, syncs}, err
	}
	return syncs
}

// A flush that stops at any point, because of a kill or a full disk, loses only its own frames and those that it was
// replacing. It never leaves a mixture of two frames.
func TestInterruptedFlush(t *testing.T) {
	t.Parallel()
	lap := time.Duration(tiers[0].slots) * Step
	for room := 0; room < 4*2*pageSize; room += 3000 {
		s := newStore(t)
		before := record(s, midnight, 2*time.Minute, Step, sampleOf(1, 200))
		flush(t, s)
		now := record(s, midnight.Add(lap), time.Minute, Step, sampleOf(2, 200))
		limit(s, room)
		if err := s.Flush(); err == nil {
			t.Fatalf("a flush of %d bytes has succeeded", room)
		}
		if len(s.pending) > 0 {
			t.Errorf("%d frames remain in memory", len(s.pending))
		}
		killed := reopen(s)
		old, written := writes(killed, last(time.Hour, before)), writes(killed, last(time.Hour, now))
		if len(old) < 4 || len(old)+len(written) < 7 {
			t.Errorf("a kill after %d bytes has left the frames %v and %v", room, old, written)
		}
		volumes, _ := killed.Rank(last(time.Hour, now)).Lists()
		for _, v := range volumes {
			expect(t, v.ID, v.Rate, writing(2))
		}

		syncs := limit(s, maxSize)
		now = record(s, now, time.Minute, Step, sampleOf(3, 0))
		if err := s.Flush(); err != nil || *syncs != 1 {
			t.Fatalf("the next flush has synced %d times, and returned %v", *syncs, err)
		}
		expect(t, "the next minute", writes(reopen(s), last(time.Minute, now)), []float64{3, 3, 3, 3})
	}
}

func TestFrameNeverExceedsItsSlot(t *testing.T) {
	t.Parallel()
	f := sampleOf(1, MaxVolumes)
	for _, of := range f.subjects {
		of.latency.Counts = make(map[uint64]uint64)
		for bucket := range 52 {
			of.latency.Counts[1<<bucket] = 1 << 40
		}
	}
	e := encode(interval{0, 1}, f)
	if decoded := e.decode(everything); len(e) > slotSize || !decoded.cut || decoded.subjects[Cluster] == nil {
		t.Errorf("the frame has %d bytes and %d subjects, and cut is %v", len(e), len(decoded.subjects), decoded.cut)
	}
}

// catchUp copies frames until none are missing, and returns the number of requests that had frames.
func catchUp(t *testing.T, follower, leader *Store, now time.Time) int {
	t.Helper()
	for requests := range 20 {
		digest, err := ParseDigest(follower.Digest().String())
		if err != nil {
			t.Fatal(err)
		}
		frames := leader.Export(now, digest)
		if len(frames) == 0 {
			return requests
		}
		follower.Import(frames)
	}
	t.Fatal("the follower does not catch up")
	return 0
}

func TestCopy(t *testing.T) {
	t.Parallel()
	leader, follower := newStore(t), newStore(t)
	same := func(when string, now time.Time) {
		t.Helper()
		for _, length := range []time.Duration{time.Hour, day, 7 * day, 365 * day} {
			expect(t, fmt.Sprint(when, ", ", length), writes(follower, last(length, now)), writes(leader, last(length, now)))
		}
	}
	now := record(leader, midnight, 3*day, 10*time.Minute, sampleOf(1, 1))
	catchUp(t, follower, leader, now)
	same("a new follower", now)

	now = record(leader, now, 9*time.Hour, time.Minute, sampleOf(2, 1))
	flush(t, follower)
	follower = reopen(follower)
	catchUp(t, follower, leader, now)
	same("a follower that was down", now)

	now = record(leader, now, 84*time.Minute, Step, sampleOf(3, MaxVolumes))
	if requests := catchUp(t, follower, leader, now); requests < 2 {
		t.Errorf("%d request has copied more than maxExport", requests)
	}
	same("a large history", now)
}

// testdata/version1 has a frame as version 0.7.0 writes it.
func TestReleasedFrame(t *testing.T) {
	t.Parallel()
	frame, err := os.ReadFile("testdata/version1")
	if err != nil {
		t.Fatal(err)
	}
	s := newStore(t)
	const position = 191 * pageSize // of the slot for the last step before midnight
	if err := os.WriteFile(s.path, append(make([]byte, position), frame...), 0o600); err != nil {
		t.Fatal(err)
	}
	expect(t, "the pool", s.Series(last(time.Hour, midnight), Pool("ssd")), []client.HistoryPoint{{
		Time: uint64(midnight.Add(-Step).UnixMicro()),
		Activity: client.Activity{
			Rate:    &client.HistoryRate{Reads: 1, ReadBytes: 2, Writes: 3, WrittenBytes: 4},
			Latency: 500, LatencyP99: 768, ReadLatency: 6000, Used: new(uint64(7)), Degraded: 8, Backups: 9,
		},
	}})
}

// The decoder sees only frames with a correct checksum, but those come from other servers too.
func FuzzDecode(f *testing.F) {
	f.Add([]byte(encode(interval{0, 1}, sampleOf(1, 2))))
	f.Fuzz(func(t *testing.T, data []byte) {
		if _, valid := encoded(data).interval(); valid || len(data) >= headerSize {
			frame := encoded(data).decode(everything)
			for _, s := range frame.ranked() {
				frame.activity(s)
			}
		}
	})
}

// An import discards the merged frames that contain a new frame, so the finer tiers must arrive first.
func TestExportBeginsWithFinestAndNewest(t *testing.T) {
	t.Parallel()
	leader := newStore(t)
	now := record(leader, midnight, 3*day, 10*time.Minute, sampleOf(1, 1))

	var previous interval
	for n, frame := range leader.Export(now, Digest{}) {
		i, _ := encoded(frame).interval()
		older := i.tier == previous.tier && i.number < previous.number
		if n > 0 && i.tier <= previous.tier && !older {
			t.Fatalf("frame %+v follows %+v", i, previous)
		}
		previous = i
	}
	if previous.tier == 0 {
		t.Error("the export has no merged frame")
	}
}

func TestHistoryLeavesSpaceToMetadata(t *testing.T) {
	testneed.Root(t)
	t.Parallel()
	for size, wantFile := range map[int]bool{minFree - 1<<20: false, minFree + 1<<20: true} {
		dir := t.TempDir()
		err := syscall.Mount("tmpfs", dir, "tmpfs", 0, fmt.Sprint("size=", size))
		if err != nil {
			testneed.Missing(t, "the right to mount: "+err.Error())
		}
		defer syscall.Unmount(dir, syscall.MNT_DETACH)

		s := NewStore(filepath.Join(dir, "history"))
		s.Add(midnight, sampleOf(1, 1))
		flushErr := s.Close()
		_, statErr := os.Stat(s.path)
		if (flushErr == nil) != wantFile || (statErr == nil) != wantFile {
			t.Errorf("with %d MiB free, the flush returns %v, and stat %v", size>>20, flushErr, statErr)
		}
	}
}
