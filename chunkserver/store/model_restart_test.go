package store

import (
	"bytes"
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/files"
	"github.com/localsnap/localsnap/chunkserver/store/internal/layout"
	"github.com/localsnap/localsnap/chunkserver/store/slots"
	"github.com/localsnap/localsnap/chunkserver/store/vfs/vfstest"
)

func (r *run) options() Options {
	o := small
	o.FS = pausingFS{r.disk, &r.pause}
	if r.devices != nil {
		o.PinJournal, o.ReserveBytes = r.devices.pin, 4<<20*reserveShare // a clean stop on a full disk needs a reserve
	}
	withLatency([]time.Duration{fastSSD, fastSSD, consumerSSD, hardDisk}[r.rng.IntN(4)])(&o)
	o.SegmentBytes = 32 << 10 << r.rng.IntN(3)
	if r.maxParts > 0 {
		o.SegmentBytes = int64(r.maxParts)*chunk.PartSize + 32<<10
		o.QueueBytes = 2 << 20
	}
	if r.s != nil && r.rng.IntN(4) == 0 {
		o.CheckpointBytes = 16 << 10 << r.rng.IntN(5) // checkpoints in the background
	}
	o.CacheBytes = int64(r.rng.IntN(2)) << 20 // with 0 nothing stays that needn't
	if o.CacheBytes == 0 {
		o.CacheBytes = 1
	}
	if r.rng.IntN(3) == 0 {
		o.CacheBytes = 16 << 20 // write-back batches of several parts
	}
	if r.crowded {
		o.ReserveBytes = 128 << 20 * reserveShare // more than the queued records can need, because the test does not call Admit
	}
	return o
}

// open opens the store, through as many faults as there are.
func (r *run) open() {
	for {
		var s *Store
		err := r.during("recovery", func() (err error) {
			s, err = Open("", r.options())
			return err
		})
		if err == nil {
			r.s = s
			return
		}
		if !r.excuses(err) {
			r.errorf("open: %v", err)
			panic(abort{})
		}
		r.crash()
		if r.rng.IntN(2) == 0 {
			r.aim("", 10)
		}
	}
}

// abort is the panic that ends a history whose store cannot be opened.
type abort struct{}

func (r *run) openTwin() (closeTwin func()) {
	d := vfstest.NewDisk()
	o := onDisk(d)
	o.SegmentBytes = 640 << 10
	var err error
	if r.twin, err = Open("", o); err != nil {
		panic(err)
	}
	return func() {
		d.Kill(r.twin)
		d.Discard()
	}
}

// rot damages a block of some layer, or makes it unreadable.
func (r *run) rot() {
	name, block := r.inSomeSlot()
	if name == "" {
		return
	}
	r.note("block %d of %s is damaged", block, name)
	r.damage(name, block)
}

// damage flips bits in a block of a file, or makes it unreadable.
func (r *run) damage(name string, block int64) {
	kind := "bad sector in "
	if r.rng.IntN(2) == 0 {
		kind = "flipped bits in "
		r.disk.Corrupt(name, block*chunk.BlockSize+r.rng.Int64N(8))
	} else {
		r.disk.Spoil(name, block)
	}
	r.counts["fault: "+kind+name]++
}

// inSomeSlot returns a block in a slot from which nothing has to be sent again, whatever happens:
// with that a store would not open.
func (r *run) inSomeSlot() (name string, block int64) {
	if err := r.s.Checkpoint(context.Background()); err != nil {
		r.tolerate(err)
		return "", 0
	}
	sent := pinnedSlots(r.s)
	pages := r.disk.Unshared()[files.SlotFile]
	slices.Sort(pages)
	pages = slices.DeleteFunc(pages, func(page int64) bool {
		_, needed := sent[slots.ID(page/chunk.PartBlocks+1)]
		return needed
	})
	if len(pages) == 0 {
		return "", 0
	}
	return files.SlotFile, pages[r.rng.IntN(len(pages))]
}

// crowd simulates other processes using up or releasing the resources that the store needs.
func (r *run) crowd() {
	switch r.rng.IntN(6) {
	case 0:
		r.s.fillReserve() // as every few seconds
		r.disk.Occupy(true)
		r.note("the disk is full; the reserve has %d files", r.s.reserve.Room().Files)
	case 1, 2:
		r.disk.Occupy(false)
		r.note("the disk has room")
	case 3:
		n := 1 + r.rng.IntN(4)
		r.disk.Exhaust(n)
		r.note("no file descriptor for %d opens", n)
	}
}

// repaired reports whether err is a DamageError, and repairs the block if so.
func (r *run) repaired(err error) bool {
	var damage *DamageError
	if !r.rotting || !errors.As(err, &damage) || r.disk.Lost() || r.outage && r.disk.Struck() != "" {
		return false
	}
	r.note("repair of %v", damage)
	content, err := r.twin.Block(damage.Ref, damage.Seq, damage.Block)
	if err != nil {
		r.errorf("%v; the twin: %v", damage, err)
		return false
	}
	err = r.s.Repair(damage.Ref, damage.Seq, damage.Block, content)
	r.counts["blocks repaired"]++
	if err != nil && r.incomplete && r.s.Err() == nil { // the repair has found the block's record lost
		return true
	}
	r.tolerate(err)
	return true
}

// tolerate accepts that something failed because of an injected fault.
func (r *run) tolerate(err error) {
	if err == nil || r.lostRecord(err) {
		return
	}
	if !r.excuses(err) {
		r.errorf("%v", err)
		return
	}
	r.recover()
}

func (r *run) restart() {
	r.note("restart")
	if err := r.s.Close(); err != nil {
		r.tolerate(err)
		return
	}
	if clean := r.s.failure() == errClosed; clean && r.devices != nil && r.rng.IntN(3) == 0 {
		r.note("the devices are absent")
		r.counts["starts without the device"]++
		r.devices.absent.Store(true)
		defer r.devices.absent.Store(false)
	}
	r.open()
	r.checkStates(r.s.Copysets())
}

// recover restarts after a power failure with no operation in flight.
func (r *run) recover() {
	r.restartAfterLoss()
	states := r.s.Copysets()
	for _, state := range states {
		if state.Last != r.last[state.Copyset] {
			r.errorf("copyset %d ended at %d, after the loss of power at %d", state.Copyset, r.last[state.Copyset], state.Last)
		}
	}
	r.checkStates(states)
}

func (r *run) restartAfterLoss() {
	if r.resume != nil {
		r.resume()
	}
	r.s.Close()
	r.crash()
	if k := r.rng.IntN(16); k < 4 {
		r.aim("", 10)
	} else if k == 4 {
		r.failReads(layout.IndexFile)
	}
	r.open()
	if r.rng.IntN(2) == 0 {
		r.disk.CutAfter(0)
	}
}

// checkStates compares the recovered copyset states with the issued operations.
func (r *run) checkStates(states []chunk.CopysetState) {
	for _, state := range states {
		i := state.Copyset
		if state.Promised < r.promised[i] {
			r.errorf("copyset %d: epoch %d was promised, found %d", i, r.promised[i], state.Promised)
		}
		r.promised[i] = state.Promised
		if len(state.Tail) != int(state.Last-state.Commit) {
			r.errorf("copyset %d: %d entries between %d and %d", i, len(state.Tail), state.Commit, state.Last)
		}
		if state.Commit > r.commit[i] {
			r.errorf("copyset %d: committed up to %d, found %d", i, r.commit[i], state.Commit)
		}
		for _, e := range state.Tail {
			want := r.entries[i][e.LSN]
			if !bytes.Equal(e.Op.AppendHeader(nil), want.Op.AppendHeader(nil)) || !slices.Equal(chunk.Checksums(nil, e.Op.Data), want.Op.Sums) ||
				e.Epoch != want.Epoch || e.Commit != want.Commit {
				r.errorf("copyset %d: entry %d differs in the tail", i, e.LSN)
			}
		}
		if !maps.Equal(r.tokens[i], state.Tokens) {
			r.errorf("copyset %d: tokens %v, want %v", i, state.Tokens, r.tokens[i])
		}
	}
}

func (r *run) checkpoint() {
	r.note("checkpoint")
	if err := r.s.Checkpoint(context.Background()); err != nil {
		r.tolerate(err)
		return
	}
	r.audit()
}

// audit checks that the store counts all references, and no others.
func (r *run) audit() {
	if r.leaky {
		return
	}
	if err := miscounted(r.s); err != nil && !r.excuses(err) {
		r.errorf("%v", err)
	}
}

func (r *run) promise(i int) {
	done := make(chan error, 1)
	epoch := r.promised[i] + 1
	err := r.s.Promise(context.Background(), chunk.CopysetID(i), epoch, func(err error) { done <- err })
	if err == nil {
		err = <-done
	}
	if err == nil {
		r.promised[i] = epoch
	}
	r.tolerate(err)
}
