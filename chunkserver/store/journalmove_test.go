package store

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/layout"
	"github.com/localsnap/localsnap/chunkserver/store/journal"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
	"github.com/localsnap/localsnap/chunkserver/store/vfs/vfstest"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// The journal moves on real file systems while a client writes, and no write fails.
func TestJournalMovesUnderLoad(t *testing.T) {
	t.Parallel()
	dir, first, second := quickDir(t), quickDir(t), t.TempDir()
	opts := small
	opts.CheckpointBytes = 1 << 20
	r := &deviceRig{t: t, client: client{Store: mustOpen(t, dir, opts)}}
	ctx, stop := context.WithCancel(t.Context())
	var writer sync.WaitGroup
	writer.Go(func() {
		for ctx.Err() == nil {
			if err := r.writeNext(); err != nil {
				t.Error(err)
				return
			}
			r.Committed(0, r.lsn-1)
		}
	})
	for _, to := range []string{first, second, second, "", first} {
		if err := r.MoveJournal(ctx, to, 0); err != nil {
			t.Error(err)
		}
	}
	stop()
	writer.Wait()
	must(t, r.Close())
	if names, err := os.ReadDir(second); len(names) > 0 || err != nil {
		t.Errorf("a previous directory has %v, %v", names, err)
	}
	must(t, os.Rename(first, first+".absent"))
	i, err := Inspect(dir)
	must(t, err)
	must(t, i.Verify(t.Context(), func(f Finding) { t.Error(f) }, func(uint64) {}))
	if i.Version != deviceFormat || i.Journal.Dir != first {
		t.Errorf("inspected version %d with journal %+v", i.Version, i.Journal)
	}
	must(t, errors.Join(i.Close(), os.Rename(first+".absent", first)))
	r.Store = mustOpen(t, dir, opts)
	r.expectData()
	if status := r.JournalStatus(); !status.OnDevice() || status.Move != 4 {
		t.Errorf("status %+v", status)
	}
}

// eachStep calls scenario with a fault at each operation of each disk, until a scenario ends before its fault.
// scenario must call arm to start the count.
func eachStep(t *testing.T, from string, scenario func(r *deviceRig, arm func(), rng *rand.Rand)) {
	for _, dir := range []string{"", ssd, otherSSD} {
		for _, fault := range []vfstest.Fault{vfstest.PowerLoss, vfstest.IOError} {
			for n, struck := 1, true; struck; n += weight(1, 7) {
				passed := t.Run(fmt.Sprintf("disk %q fault %d step %d", strings.TrimPrefix(dir, "/"), fault, n), func(t *testing.T) {
					r := newDeviceRig(t, from)
					r.write(12)
					scenario(r, func() { r.disks[dir].Aim(fault, "", n) }, newRand(*histSeed+uint64(n)))
					struck = r.struck
					must(t, r.Close())
					r.disks[""].Discard()
					r.discard()
				})
				if !passed {
					return
				}
			}
		}
	}
}

// A move survives a crash or an error at each step, and can then be repeated.
func TestInterruptedMove(t *testing.T) {
	tier.Full(t)
	for _, move := range [][2]string{{"", ssd}, {ssd, otherSSD}, {ssd, ""}} {
		t.Run(strings.ReplaceAll(fmt.Sprintf("%q", move), "/", ""), func(t *testing.T) {
			t.Parallel()
			eachStep(t, move[0], func(r *deviceRig, arm func(), rng *rand.Rand) {
				arm()
				if r.MoveJournal(t.Context(), move[1], 0) == nil {
					// The journal prepares a segment in the background, so the power can still fail during the reads.
					if err := r.checkData(); !errors.Is(err, vfstest.ErrPowerLoss) {
						must(r.t, err)
					}
				}
				r.crash(rng)
				r.open()
				r.write(2)
				r.move(move[1])
				r.write(2)
				r.crash(rng)
				r.open()
			})
		})
	}
}

// After a clean stop the drive needs no device. An interrupted stop or start is a crash, and loses nothing either.
func TestInterruptedStopAndStart(t *testing.T) {
	t.Parallel()
	eachStep(t, ssd, func(r *deviceRig, arm func(), rng *rand.Rand) {
		arm()
		err := r.Close()
		stoppedCleanly := err == nil && r.failure() == errClosed
		expectNoDevice := func() {
			if stoppedCleanly && r.saved().OnDevice() {
				r.t.Fatal("the drive needs its device after a clean stop")
			}
		}

		// The power can fail in a step that the stop does not depend on. The drive is then readable only after the crash.
		_, unreadable := layout.ParseFormat(r.disks[""])
		powerIsOff := errors.Is(unreadable, vfstest.ErrPowerLoss)
		if !powerIsOff {
			expectNoDevice()
		}
		if err == nil {
			if s, err := Open("", r.opts); err == nil {
				r.Store = s
			}
		}
		r.crash(rng)
		if powerIsOff {
			expectNoDevice()
		}

		r.absent.Store(!r.saved().OnDevice() && rng.IntN(2) == 0)
		r.open()
		r.absent.Store(false)
		r.write(2)
		r.move(ssd)
		r.expectAt(ssd)
	})
}

func TestMovesLeaveNoFiles(t *testing.T) {
	r := newDeviceRig(t, "")
	for _, dir := range []string{ssd, ssd, otherSSD, "", "", ssd} {
		r.write(20)
		r.move(dir)
		r.expectAt(dir)
	}
	// A crash during the preallocation leaves files in the target, and one after the switch in the source.
	r.disks[otherSSD].Aim(vfstest.PowerLoss, "create journal", 3)
	if r.MoveJournal(t.Context(), otherSSD, 0) == nil {
		t.Fatal("no fault has struck")
	}
	r.crash(seeded(t))
	r.open()
	r.expectAt(ssd)
	r.disks[ssd].Aim(vfstest.PowerLoss, "remove journal", 3)
	_ = r.MoveJournal(t.Context(), "", 0)
	r.crash(seeded(t))
	r.open()
	r.expectAt("")
}

// While the journal is on a device, the drive keeps only the segments for its return.
func TestMoveFreesSparesOnDrive(t *testing.T) {
	r := newDeviceRig(t, "", func(o *Options) { o.CheckpointBytes = 1 << 20 })
	r.write(30)
	r.move(ssd)
	if names := r.disks[""].Names(journal.Dir); len(names) != journal.ReservedSegments {
		t.Errorf("the drive still has %q", names)
	}
}

// A store erases the directory that its journal has left only if no other store has taken it over.
func TestLeftoverOfAnotherStoreIsKept(t *testing.T) {
	r, other := newDeviceRig(t, ssd), newDeviceRig(t, ssd)
	must(t, errors.Join(r.Close(), other.Close()))
	r.disks[ssd] = other.disks[ssd]
	before := contentOf(r.disks[ssd])

	r.open()
	r.move("")
	if !maps.Equal(before, contentOf(r.disks[ssd])) {
		t.Errorf("the other store's directory now has %q", r.disks[ssd].Names("."))
	}
}

// A stopped drive runs without its device, even if it is full. The device's journal is then stale, and never replayed.
func TestCleanStopNeedsNoDevice(t *testing.T) {
	r := newDeviceRig(t, ssd)
	r.write(30)
	r.disks[""].Occupy(true)
	must(t, r.Close())
	if saved := r.saved(); saved.OnDevice() || saved.Dir != ssd {
		t.Fatalf("saved status %+v", saved)
	}
	r.absent.Store(true)
	r.open()
	expectFault(t, r.JournalStatus().Fault, ssd, JournalAbsent)
	r.disks[""].Occupy(false)
	r.write(30)
	r.crash(seeded(t))
	r.open()
	r.write(5)
	r.crash(seeded(t))
	r.absent.Store(false)
	r.open()
	r.expectAt(ssd)

	// An empty directory is the mount point of an absent device.
	must(t, r.Close())
	r.disks[ssd] = vfstest.NewDisk()
	r.open()
	expectFault(t, r.JournalStatus().Fault, ssd, JournalAbsent)
	if names := r.disks[ssd].Names("."); len(names) > 0 {
		t.Errorf("Open has created %q", names)
	}
	r.move("")
	r.expectAt("")
}

// A stop copies as many uncommitted entries as there are, also beyond the reserved segments.
func TestCleanStopWithLongTail(t *testing.T) {
	r := newDeviceRig(t, ssd, func(o *Options) { o.ReserveBytes = 128 << 20 })
	for range 40 {
		must(t, r.writeNext())
	}
	r.disks[""].Occupy(true)
	must(t, r.Close())
	r.absent.Store(true)
	r.open()
}

// After a crash, Open accepts only the right journal, and changes nothing otherwise. The loss of any other can be
// confirmed.
func TestWrongJournalIsRefused(t *testing.T) {
	for name, test := range map[string]struct {
		kind  JournalFault
		wrong func(r *deviceRig) *vfstest.Disk // runs before the last writes
	}{
		"absent": {JournalAbsent, func(*deviceRig) *vfstest.Disk { return nil }},
		"empty":  {JournalAbsent, func(*deviceRig) *vfstest.Disk { return vfstest.NewDisk() }},
		"of another store": {JournalForeign, func(r *deviceRig) *vfstest.Disk {
			other := newDeviceRig(r.t, ssd)
			must(r.t, other.Close())
			return other.disks[ssd]
		}},
		"of an earlier move": {JournalStale, func(r *deviceRig) *vfstest.Disk {
			must(r.t, r.Close())
			earlier := r.image(ssd)
			r.open()
			return earlier
		}},
		"without the checkpoint's segment": {JournalUnfit, func(r *deviceRig) *vfstest.Disk {
			earlier := r.image(ssd)
			r.write(30)
			return earlier
		}},
		"with a corrupt owner": {JournalUnfit, func(r *deviceRig) *vfstest.Disk {
			corrupt := r.image(ssd)
			corrupt.Corrupt(ownerFile, 20)
			return corrupt
		}},
		"unreadable": {JournalFailed, func(r *deviceRig) *vfstest.Disk {
			failing := r.image(ssd)
			failing.Fail("open " + ownerFile)
			return failing
		}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newDeviceRig(t, ssd)
				r.write(5)
				wrong := test.wrong(r)
				must(t, r.Checkpoint(t.Context()))
				checkpointed := r.lsn
				r.write(2)
				r.crash(seeded(t))
				right := r.disks[ssd]
				if err := ConfirmJournalLoss("", r.opts); !errors.Is(err, ErrJournalIntact) {
					t.Fatalf("confirmed the loss of an intact journal: %v", err)
				}

				r.disks[ssd] = wrong
				all := func() []map[string]string {
					if wrong == nil {
						return []map[string]string{contentOf(r.disks[""])}
					}
					return []map[string]string{contentOf(r.disks[""]), contentOf(wrong)}
				}
				before := all()
				_, err := Open("", r.opts)
				expectFault(t, err, ssd, test.kind)
				if !slices.EqualFunc(before, all(), maps.Equal) {
					t.Error("Open has changed files")
				}
				r.disks[ssd] = right
				r.open()
				r.crash(seeded(t))

				r.disks[ssd] = wrong
				before = all()
				must(t, ConfirmJournalLoss("", r.opts))
				must(t, ConfirmJournalLoss("", r.opts))
				after := all()
				after[0][layout.FormatFile] = before[0][layout.FormatFile]
				if !slices.EqualFunc(before, after, maps.Equal) || !r.saved().Lost {
					t.Errorf("the confirmation has changed files, or saved %+v", r.saved())
				}
				r.disks[ssd] = right // too late
				r.openAfterLoss(checkpointed)
			})
		})
	}
}

// openAfterLoss opens the store, and checks that it has a gap after the given entry, and a journal on the drive.
func (r *deviceRig) openAfterLoss(checkpointed chunk.LSN) {
	r.t.Helper()
	r.Store = mustOpen(r.t, "", r.opts)
	state, status := lastOf(r.Store, 0), r.JournalStatus()
	if state.Last > checkpointed || !chunk.HasGap(state.Tokens) {
		r.t.Fatalf("the history ends at %d with tokens %v, want a gap after %d", state.Last, state.Tokens, checkpointed)
	}
	if status.Lost || status.Dir != "" || status.OnDevice() {
		r.t.Fatalf("status %+v", status)
	}
	if f, err := layout.ParseFormat(r.disks[""]); err != nil || f.FileVersion() != deviceFormat {
		r.t.Fatalf("an earlier version could open the store before its recovery: %+v, %v", f, err)
	}
	r.lsn = state.Last
}

// The first start after a loss survives a crash at each step. The lost journal's files can then be reused, and
// none of their records returns.
func TestInterruptedStartAfterLoss(t *testing.T) {
	t.Parallel()
	eachStep(t, ssd, func(r *deviceRig, arm func(), rng *rand.Rand) {
		must(r.t, r.Checkpoint(t.Context()))
		checkpointed := r.lsn
		r.write(40)
		r.crash(rng)
		r.absent.Store(true)
		arm()
		if ConfirmJournalLoss("", r.opts) == nil {
			if s, err := Open("", r.opts); err == nil {
				r.Store = s
			}
		}
		r.crash(rng)
		if err := ConfirmJournalLoss("", r.opts); err != nil && r.saved().OnDevice() {
			r.t.Fatal(err)
		}
		r.openAfterLoss(checkpointed)
		if r.journal.Last() < lostSegments {
			r.t.Fatalf("segment %d may have had records before", r.journal.Last())
		}
		r.absent.Store(false)
		r.move(ssd)
		r.write(1)
		r.crash(rng)
		r.Store = mustOpen(r.t, "", r.opts)
		if last := lastOf(r.Store, 0).Last; last != r.lsn {
			r.t.Fatalf("the history ends at %d, want %d", last, r.lsn)
		}
	})
}

// Earlier versions can open the directory again once it has recovered from a loss.
func TestFormatAfterLoss(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newLossRig(t)
		_, err := r.CompleteLoss(t.Context(), nil)
		must(t, err)
		must(t, await(func(done func(error)) error { return r.Reset(t.Context(), 0, 1, r.lsn, nil, done) }))
		time.Sleep(time.Minute) // for the scrub
		if f, err := layout.ParseFormat(r.disks[""]); err != nil || f.FileVersion() != Newest {
			t.Errorf("format %+v, %v", f, err)
		}
	})
}

func TestLossOfJournalOnDriveIsRefused(t *testing.T) {
	r := newDeviceRig(t, ssd)
	if err := ConfirmJournalLoss("", r.opts); err == nil || r.saved().Lost {
		t.Errorf("confirmed for an open store: %v", err)
	}
	must(t, r.Close())
	r.absent.Store(true)
	if err := ConfirmJournalLoss("", r.opts); !errors.Is(err, ErrJournalIntact) {
		t.Errorf("confirmed after a clean stop: %v", err)
	}
	missing := filepath.Join(t.TempDir(), "drive")
	err := ConfirmJournalLoss(missing, small)
	if _, created := os.Stat(missing); err == nil || created == nil {
		t.Errorf("confirmed without a store: %v", err)
	}
}

// A move rejects an unsuitable target, leaves its files alone, and does not disturb the store.
func TestUnsuitableTargetIsRefused(t *testing.T) { synctest.Test(t, unsuitableTargets) }

func unsuitableTargets(t *testing.T) {
	r := newDeviceRig(t, ssd)
	refused := func(target *vfstest.Disk, keepFree int64, kind JournalFault) error {
		t.Helper()
		r.disks[otherSSD] = target
		before := contentOf(target)
		err := r.MoveJournal(t.Context(), otherSSD, keepFree)
		expectFault(t, err, otherSSD, kind)
		if !maps.Equal(before, contentOf(target)) {
			t.Errorf("after %v, the target has %q", err, target.Names("."))
		}
		r.write(10)
		return err
	}
	used := vfstest.NewDisk()
	must(t, layout.Touch(used, "holiday.jpg"))
	refused(used, 0, JournalForeign)
	other := newDeviceRig(t, ssd)
	must(t, other.Close())
	refused(other.disks[ssd], 0, JournalForeign)
	refused(r.image(ssd), 0, JournalForeign) // the same directory under another path

	later := r.image(ssd) // a copy of the drive has moved its journal here, in its move 9
	owner := binary.LittleEndian.AppendUint64(later.Peek(ownerFile, 0, 24), 9)
	later.Poke(ownerFile, 0, binary.LittleEndian.AppendUint32(owner, crc32.Checksum(owner, castagnoli)))
	refused(later, 0, JournalStale)

	size := journal.DeviceSegments * r.opts.SegmentBytes
	small := vfstest.NewDisk()
	small.Leave(2 * size)
	if err := refused(small, size+1, JournalFailed); !errors.Is(err, ErrNoSpace) {
		t.Errorf("error %v, want no space", err)
	}
	for _, dir := range []string{"relative", "/" + strings.Repeat("x", maxJournalPath)} {
		if err := r.MoveJournal(t.Context(), dir, 0); !errors.Is(err, chunk.ErrInvalid) {
			t.Errorf("moved to %.20q: %v", dir, err)
		}
	}
	r.expectAt(ssd)
	must(t, r.MoveJournal(t.Context(), otherSSD, size/2))
	must(t, r.Close())
	if err := r.MoveJournal(t.Context(), ssd, 0); !errors.Is(err, ErrStopped) {
		t.Errorf("a closed store has moved its journal: %v", err)
	}
}

// Checkpoints keep a journal within its preallocated files, so other programs can fill its device.
func TestJournalStaysWithinItsFiles(t *testing.T) {
	r := newDeviceRig(t, ssd, func(o *Options) { o.CheckpointBytes, o.QueueBytes = 1<<30, o.SegmentBytes })
	r.disks[ssd].Occupy(true)
	// Each checkpoint lasts until the appends wait for it.
	r.disks[""].Interrupt(func(op, name string) {
		for began := time.Now(); name == "slots" && time.Since(began) < time.Second; time.Sleep(time.Millisecond) {
			if _, full := r.mover.DeviceLoad(); full {
				time.Sleep(20 * time.Millisecond) // time for the appends to overrun the limit
				return
			}
		}
	})
	stuck := client{Store: r.Store, copyset: 1} // its entry is never committed
	stuck.must(t, writeOp(chunk.Ref{Volume: 2}, 1, 0, filled(1, 1)))
	r.write(3 * 4 * journal.DeviceSegments)
	r.disks[""].Interrupt(nil)
	r.crash(seeded(t))
	r.open()
	r.write(4 * journal.DeviceSegments)
	if n := len(r.disks[ssd].Names(journal.Dir)); n != journal.DeviceSegments {
		t.Errorf("the journal has %d files", n)
	}
}

// Appends overtake a checkpoint that has copied the old uncommitted entries, so it retains more segments than usual.
func TestOvertakenCheckpointLeavesRoomOnDevice(t *testing.T) {
	r := newDeviceRig(t, ssd, func(o *Options) { o.CheckpointBytes = -1 })
	r.disks[ssd].Occupy(true)
	writeUntilFull := func() {
		for _, full := r.mover.DeviceLoad(); !full; _, full = r.mover.DeviceLoad() {
			r.write(1)
		}
	}
	stuck := client{Store: r.Store, copyset: 1} // its entry is never committed
	stuck.must(t, writeOp(chunk.Ref{Volume: 2}, 1, 0, filled(1, 1)))

	for range 3 {
		must(t, r.keepTails())
		writeUntilFull()
		must(t, r.checkpoint(false))
		writeUntilFull()

		r.crash(seeded(t))
		r.open()
		writeUntilFull()
		must(t, r.Checkpoint(t.Context()))
	}
}

// A journal returns to its device after each clean stop, even if other programs take all space that becomes free.
func TestJournalReturnsToFullDevice(t *testing.T) {
	r := newDeviceRig(t, ssd)
	for range 3 {
		r.write(5)
		must(t, r.Close())
		r.disks[ssd].Occupy(true)
		r.open()
		r.expectAt(ssd)
	}
}

// The failure of a device names it. The store reopens with all acknowledged writes when the device works again.
func TestFailingDevice(t *testing.T) {
	r := newDeviceRig(t, ssd)
	r.write(5)
	r.disks[ssd].Fail("write journal")
	expectFault(t, r.writeNext(), ssd, JournalFailed)
	expectFault(t, r.Err(), ssd, JournalFailed)
	r.lsn--
	r.Close()
	if !r.saved().OnDevice() {
		t.Error("a failed store has stopped cleanly")
	}
	r.disks[ssd].Heal()
	r.open()

	r.disks[""].Fail("sync slots")
	r.write(1)
	if _, ofDevice := errors.AsType[*JournalError](r.Checkpoint(t.Context())); ofDevice || r.Err() == nil {
		t.Errorf("a failure of the drive has the error %v", r.Err())
	}
}

// A device that hangs shows in the status, and does not keep a stopped drive from starting.
func TestHangingDevice(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newDeviceRig(t, ssd)
		time.Sleep(time.Second) // the journal preallocates its next segment
		r.disks[ssd].Interrupt(func(string, string) { time.Sleep(time.Minute) })
		written := make(chan error)
		go func() { written <- r.writeNext() }()
		time.Sleep(30 * time.Second)
		if waiting := r.JournalStatus().Waiting; waiting < 29*time.Second {
			t.Errorf("the write has waited for %v", waiting)
		}
		r.disks[ssd].Interrupt(nil)
		must(t, <-written)
		if waiting := r.JournalStatus().Waiting; waiting != 0 {
			t.Errorf("an idle journal has waited for %v", waiting)
		}
		must(t, r.Close())

		responds := make(chan struct{})
		r.opts.PinJournal = func(dir string) (vfs.FS, func() error, error) {
			<-responds
			return r.pin(dir)
		}
		r.open()
		expectFault(t, r.JournalStatus().Fault, ssd, JournalAbsent)
		close(responds)
		synctest.Wait()
		r.move(ssd)
		r.expectAt(ssd)
	})
}

// Close cancels a move that is still preallocating.
func TestCloseCancelsMove(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newDeviceRig(t, ssd)
		r.write(5)
		r.disks[otherSSD].Interrupt(func(string, string) { time.Sleep(time.Second) })
		moved := make(chan error)
		go func() { moved <- r.MoveJournal(t.Context(), otherSSD, 0) }()
		time.Sleep(5 * time.Second)
		began := time.Now()
		must(t, r.Close())
		if err, took := <-moved, time.Since(began); !errors.Is(err, ErrStopped) || took > 2*time.Second {
			t.Errorf("Close took %v, and the move returned %v", took, err)
		}
		r.open()
		r.expectAt(ssd)
	})
}

// With a journal device, even a single record reaches a checkpoint within a minute. An idle store then takes no more.
func TestRecordsOnDeviceReachCheckpoint(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newDeviceRig(t, ssd, func(o *Options) { o.CheckpointBytes = 0 })
		for epoch := range chunk.Epoch(3) {
			must(t, await(func(done func(error)) error { return r.Promise(t.Context(), 0, epoch+1, done) }))
			time.Sleep(35 * time.Second) // the rest of the minute is for the checkpoint of a busy hard disk
			saved, err := r.meta.Load()
			must(t, err)
			if got := saved.Copysets[0].Promised; got != epoch+1 {
				t.Fatalf("the checkpoint has epoch %d, want %d", got, epoch+1)
			}
		}
		before := r.checkpoints.Seen().Count
		time.Sleep(5 * time.Minute)
		if n := r.checkpoints.Seen().Count - before; n > 0 {
			t.Errorf("an idle store took %d checkpoints", n)
		}
	})
}

// Open rewrites the files that link a store and its journal if they have a flipped bit, and rejects worse corruption.
func TestFlippedBitInPlacement(t *testing.T) {
	r := newDeviceRig(t, ssd)
	r.write(5)
	r.crash(seeded(t))
	flip := func(d *vfstest.Disk, name string, bit int64) {
		d.Poke(name, bit/8, []byte{d.Peek(name, bit/8, 1)[0] ^ 1<<(bit%8)})
	}
	before := r.disks[ssd].Peek(ownerFile, 0, ownerLen)

	r.disks[""].Corrupt(layout.FormatFile, formatLen+3)
	if _, err := Open("", r.opts); !errors.Is(err, ErrDamaged) {
		t.Errorf("opened with a corrupt placement: %v", err)
	}
	r.disks[""].Corrupt(layout.FormatFile, formatLen+3)
	flip(r.disks[""], layout.FormatFile, 8*formatLen+9)
	flip(r.disks[ssd], ownerFile, 8*24)
	r.open()
	f, err := layout.ParseFormat(r.disks[""])
	must(t, err)
	if f.Corrected || !bytes.Equal(before, r.disks[ssd].Peek(ownerFile, 0, ownerLen)) {
		t.Error("Open has not rewritten the files")
	}
}

// The database can be rebuilt while the journal is on a device, and after its loss.
func TestRebuildWithDevice(t *testing.T) {
	r := newDeviceRig(t, ssd)
	r.write(10)
	must(t, r.Checkpoint(t.Context()))
	checkpointed := r.lsn
	r.write(10)
	r.crash(seeded(t))
	must(t, requestRebuild(r.disks[""]))
	r.open()
	r.crash(seeded(t))
	must(t, requestRebuild(r.disks[""]))
	r.absent.Store(true)
	_, err := Open("", r.opts)
	expectFault(t, err, ssd, JournalAbsent)
	must(t, ConfirmJournalLoss("", r.opts))
	r.openAfterLoss(checkpointed)
}

// An inspection after a crash replays the device's journal. Without that, it shows the checkpoint and names the fault.
func TestInspectWithDevice(t *testing.T) {
	dir, external := quickDir(t), quickDir(t)
	r := &deviceRig{t: t, client: client{Store: mustOpen(t, dir, small)}}
	r.write(2)
	r.move(external)
	r.write(3)
	r.fail(unix.EIO) // so that Close saves nothing
	r.Close()
	inspect := func(last chunk.LSN) error {
		t.Helper()
		i, err := Inspect(dir)
		must(t, err)
		defer i.Close()
		if i.Copysets[0].Last != last {
			t.Errorf("the history ends at %d, want %d", i.Copysets[0].Last, last)
		}
		return i.Damage
	}
	must(t, inspect(5))
	must(t, os.Remove(filepath.Join(external, ownerFile)))
	expectFault(t, inspect(2), external, JournalAbsent)

	must(t, ConfirmJournalLoss(dir, small))
	if err := inspect(2); !errors.Is(err, ErrDamaged) || !strings.Contains(err.Error(), external+" is lost") {
		t.Errorf("after the confirmation of the loss, the damage is %v", err)
	}
}
