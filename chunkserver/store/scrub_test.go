package store

import (
	"context"
	"errors"
	"math"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/files"
	"github.com/localsnap/localsnap/chunkserver/store/internal/layout"
	"github.com/localsnap/localsnap/chunkserver/store/internal/scrub"
	"github.com/localsnap/localsnap/chunkserver/store/vfs/vfstest"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
)

// scrubbing returns options for an unthrottled scrub, and a function that returns its findings
// so far.
func scrubbing(d *vfstest.Disk) (opts Options, found func() []Finding) {
	var mu sync.Mutex
	var findings []Finding
	opts = onDisk(d)
	opts.ScrubBytes, opts.ScrubPeriod = math.MaxInt64, time.Hour
	opts.Damaged = func(f Finding) {
		mu.Lock()
		defer mu.Unlock()
		findings = append(findings, f)
	}
	return opts, func() []Finding {
		mu.Lock()
		defer mu.Unlock()
		return slices.Clone(findings)
	}
}

// awaitPass waits for the end of a pass that began after t0.
func awaitPass(t *testing.T, s *Store, t0 time.Time) (at Scrub) {
	t.Helper()
	polltest.Await(t, "the scrub to finish", func() bool {
		at = s.Scrub()
		return at.Next.Volume == 0 && at.Began.After(t0)
	})
	return at
}

// The scrub finds corruption that no read touches, and reports it once per pass until it is
// repaired.
func TestScrubFindsDamage(t *testing.T) {
	d := vfstest.NewDisk()
	c := &client{Store: mustOpen(t, "", onDisk(d))}
	other := chunk.Ref{Volume: 9, Index: 3}
	for i := range 4 {
		c.must(t, writeOp(ref10, 1, 50*i, filled(50, 1)))
	}
	c.must(t, writeOp(ref10, 2, 70, filled(1, 2)))
	c.must(t, writeOp(other, 1, 4095, filled(1, 3)))
	must(t, c.Checkpoint(t.Context()))
	c.corrupt(t, d, ref10, 1, 150)
	c.corrupt(t, d, other, 1, 4095)
	must(t, c.Close())

	opts, found := scrubbing(d)
	s := mustOpen(t, "", opts)
	at := awaitPass(t, s, time.Time{})
	if at.Blocks != 202 || at.Damaged != 2 {
		t.Errorf("scrubbed %d blocks, %d damaged", at.Blocks, at.Damaged)
	}
	got := found()
	if len(got) != 2 || got[0].Block != 150 || got[0].Seq != 1 || got[0].Ref != ref10 || got[1].Ref != other || got[1].Block != 4095 {
		t.Fatalf("found %v", got)
	}
	must(t, s.Repair(ref10, 1, 150, filled(1, 1)))
	must(t, s.Repair(other, 1, 4095, filled(1, 3)))
	must(t, s.Close())

	opts, found = scrubbing(d)
	opts.ScrubPeriod = 1
	s = mustOpen(t, "", opts)
	polltest.Await(t, "a second pass to begin", func() bool { return s.Scrub().Blocks > at.Blocks })
	if got := found(); len(got) != 0 {
		t.Errorf("found again: %v", got)
	}
}

// A corrupt index page and a bad sector do not stop the scrub.
func TestScrubContinuesPastDamage(t *testing.T) {
	d := vfstest.NewDisk()
	c := &client{Store: mustOpen(t, "", onDisk(d))}
	for volume := range chunk.VolumeID(3) {
		c.must(t, writeOp(chunk.Ref{Volume: 1 + volume}, 1, 0, filled(1, 1)))
		must(t, c.Checkpoint(t.Context())) // so the first page of the index is that of ref10
	}
	d.Spoil(files.SlotFile, c.locate(t, chunk.Ref{Volume: 2}, 1, 0))
	must(t, c.Close())
	d.Corrupt(layout.IndexFile, 0)
	opts, found := scrubbing(d)
	at := awaitPass(t, mustOpen(t, "", opts), time.Time{})
	if got := found(); at.Blocks != 2 || len(got) < 2 || got[0].Ref != ref10 || !slices.ContainsFunc(got, func(f Finding) bool { return f.Ref.Volume == 2 }) {
		t.Errorf("scrubbed %d blocks, found %v", at.Blocks, got)
	}
}

// A pass resumes at its position after a restart, and the next pass waits until it is due.
func TestScrubResumesAfterRestart(t *testing.T) {
	d := vfstest.NewDisk()
	c := &client{Store: mustOpen(t, "", onDisk(d))}
	for volume := range chunk.VolumeID(4) {
		for index := range uint32(2) {
			c.must(t, writeOp(chunk.Ref{Volume: volume + 1, Index: index}, 1, 0, filled(1, 1)))
		}
	}
	began := time.Now().Add(-time.Minute).Truncate(time.Second)
	c.scrubber.Restore(scrub.Position{Began: began, Next: chunk.Ref{Volume: 3, Index: 1}}, scrub.Summary{})
	must(t, c.Close())

	opts, _ := scrubbing(d)
	s := mustOpen(t, "", opts)
	at := awaitPass(t, s, time.Time{})
	if at.Blocks != 3 || !at.Began.Equal(began) {
		t.Errorf("scrubbed %d blocks in a pass that began %v, want 3 in the pass of %v", at.Blocks, at.Began, began)
	}
	must(t, s.Close())
	s = mustOpen(t, "", opts)
	if at := s.Scrub(); at.Next.Volume != 0 || at.Blocks != 0 || !at.Began.Equal(began) {
		t.Errorf("a pass that isn't due: %+v", at)
	}
	must(t, s.Close())
	opts.ScrubPeriod = 30 * time.Second
	s = mustOpen(t, "", opts)
	if at := awaitPass(t, s, began); at.Blocks != 8 {
		t.Errorf("the pass that was due scrubbed %d blocks", at.Blocks)
	}
}

// The scrub does not report concurrent writes as corruption.
func TestScrubBesideWrites(t *testing.T) {
	t.Parallel()
	opts := small
	opts.ScrubBytes, opts.ScrubPeriod = math.MaxInt64, 1
	opts.Damaged = func(f Finding) { t.Error(f) }
	c := &client{Store: mustOpen(t, quickDir(t), opts)}
	for i := 0; i < weight(400, 80) || c.Scrub().Blocks < 100; i++ {
		c.must(t, writeOp(ref10, 1, i%50, filled(3, byte(i))))
		if i%40 == 39 {
			c.must(t, zeroOp(ref10, 1, 0, 64))
			must(t, c.Checkpoint(context.Background())) // frees them
		}
	}
}

// The scrub reads a MiB with one direct request, and a repair survives a restart.
func TestScrubReadsLargeRanges(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	r.apply(writeOp(ref10, 1, 0, distinct(1, mib)))
	r.save()
	direct := r.disk.Count("pass slots")
	r.expectSound()
	direct = r.disk.Count("pass slots") - direct
	if direct != 1 || r.reads.Load() != 1 {
		t.Errorf("%d reads, %d of them direct", r.reads.Load(), direct)
	}
	r.disk.Corrupt(files.SlotFile, 70*chunk.BlockSize)
	var findings []Finding
	must(t, r.Check(t.Context(), func(f Finding) { findings = append(findings, f) }))
	if len(findings) != 1 || findings[0].Block != 70 {
		t.Fatalf("findings %v", findings)
	}
	if err := r.Repair(ref10, 1, 70, stamped(1, 1)); !errors.Is(err, chunk.ErrInvalid) {
		t.Errorf("repair with other content = %v", err)
	}
	must(t, r.Repair(ref10, 1, 70, stamped(71, 1)))
	r.reopen()
	r.expectSound()
}
