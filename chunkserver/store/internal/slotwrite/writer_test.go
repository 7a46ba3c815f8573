package slotwrite

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/chunkserver/store/internal/blockspace"
	"github.com/localsnap/localsnap/chunkserver/store/internal/speed"
	"github.com/localsnap/localsnap/chunkserver/store/journal"
	"github.com/localsnap/localsnap/chunkserver/store/slots"
)

// A rig is a writer with a model of its store, which records the order of the calls.
type rig struct {
	writer *Writer
	fault  error // of each batch

	last      slots.ID
	claimed   int
	calls     []string
	postponed []func()
}

func newRig(medium string, flush time.Duration) *rig {
	r := new(rig)
	meter := speed.New(speed.Config{
		Medium:          medium,
		JournalLatency:  func() time.Duration { return flush },
		JournalOnDevice: func() bool { return false },
	})
	r.writer = New(Env{
		Space: r, Journal: r, Drive: meter.Drive,
		Fail: func(error) { r.calls = append(r.calls, "fail") },
		Go:   func(run func()) { r.postponed = append(r.postponed, run) },
	})
	return r
}

func (r *rig) Claim(n int) (in []slots.ID) {
	r.claimed += n
	for range n {
		r.last++
		in = append(in, r.last)
	}
	return in
}

func (r *rig) Release(slots.ID, uint64) { r.claimed-- }
func (r *rig) Together(release func())  { release() }

func (r *rig) WriteSlots(*blockspace.Batch) error {
	r.calls = append(r.calls, "sync")
	return r.fault
}

func (r *rig) Placed(_ *journal.Apart, inSlots bool) {
	if inSlots {
		r.calls = append(r.calls, "refer")
	} else {
		r.calls = append(r.calls, "include")
	}
}

func entry(kind chunk.OpKind, off, length uint32) chunk.Entry {
	return chunk.Entry{Op: chunk.Op{Kind: kind, Off: off, Len: length, Data: make([]byte, length)}}
}

// write executes a request with n entries of 1 MiB.
func (r *rig) write(n int, applied <-chan struct{}) {
	entries := slices.Repeat([]chunk.Entry{entry(chunk.OpWrite, 0, chunk.MaxOp)}, n)
	r.writer.StartEntries(applied, entries, r.writer.ClaimEntries(entries))
	for _, run := range r.postponed {
		run()
	}
}

func TestBatches(t *testing.T) {
	const fast, slow = 100 * time.Microsecond, 8 * time.Millisecond
	for name, test := range map[string]struct {
		medium  string
		flush   time.Duration
		entries int
		fault   error
		want    string
	}{
		"fast drive":           {inventory.SSD, fast, 2, nil, "sync refer sync refer"},
		"slow drive":           {inventory.HardDisk, slow, 2, nil, "sync refer refer"},
		"short batch":          {inventory.HardDisk, slow, 1, nil, "include"},
		"full disk":            {inventory.SSD, fast, 1, unix.ENOSPC, "sync include"},
		"full quota":           {inventory.SSD, fast, 1, unix.EDQUOT, "sync include"},
		"failed write":         {inventory.SSD, fast, 1, unix.EIO, "sync fail include"},
		"full during the sync": {inventory.SSD, fast, 1, errors.Join(blockspace.ErrSync, unix.ENOSPC), "sync fail include"},
	} {
		r := newRig(test.medium, test.flush)
		r.fault = test.fault
		r.write(test.entries, nil)

		if got := strings.Join(r.calls, " "); got != test.want {
			t.Errorf("%s: calls %q, want %q", name, got, test.want)
		}
		if want := strings.Count(test.want, "refer") * chunk.MaxOp / chunk.PartSize; r.claimed != want || r.writer.running != 0 {
			t.Errorf("%s: %d slots stay claimed, want %d; %d goroutines count as running", name, r.claimed, want, r.writer.running)
		}
	}
}

// On a slow drive, the writer waits for a request's records, but only after its last batch and not forever.
func TestWaitForRecords(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		done, applied := Signaling(func(error) {})
		expectWait := func(flush, want time.Duration) {
			t.Helper()
			began := time.Now()
			newRig(inventory.SSD, flush).write(3, applied)
			if waited := time.Since(began); waited != want {
				t.Errorf("with flushes of %v, the writer has waited for %v, want %v", flush, waited, want)
			}
		}
		expectWait(time.Microsecond, 0)
		expectWait(time.Millisecond, maxRecordWait)
		done(nil)
		expectWait(time.Millisecond, 0)
	})
}

func TestOnlyWholePartsClaimSlots(t *testing.T) {
	r := newRig(inventory.SSD, 0)
	entries := []chunk.Entry{
		entry(chunk.OpWrite, 0, chunk.BlockSize),
		entry(chunk.OpWrite, chunk.BlockSize, chunk.PartSize),
		entry(chunk.OpZero, 0, chunk.PartSize),
		entry(chunk.OpWrite, chunk.PartSize, 2*chunk.PartSize),
	}
	if claimed := r.writer.ClaimEntries(entries[:3]); claimed != nil {
		t.Errorf("claimed %v without a whole part", claimed)
	}

	claimed := r.writer.ClaimEntries(entries)
	if claimed[3] == nil || r.claimed != 2 {
		t.Errorf("claimed %v, with %d slots", claimed, r.claimed)
	}
	r.writer.ReleaseEntries(claimed)
	if r.claimed != 0 {
		t.Errorf("%d slots stay claimed", r.claimed)
	}
}
